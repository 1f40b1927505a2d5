"""Two machines in memory that take images, and an image on a machine in a directory."""

import base64
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from flightmode.model.app.image_release import ImageLayer, ImageRelease
from flightmode.model.app.releases import OrderKind, OrderOutcome, OrderRequest, ReleaseOrder
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.release.archive import write_image_archive
from flightmode.parts.app.release.image.steps import ListChunks, ReceiveChunk, SendChunk
from flightmode.remote.port import RemoteCommandResult
from flightmode.store import codec
from tests.unit.parts.app.deploy.conducted_cluster import Cluster, Runner
from tests.unit.parts.app.deploy.two_machines import OK
from tests.unit.parts.app.machines.scratch import Scratch


def make_image(*contents: bytes) -> ImageRelease:
    layers = (ImageLayer("0" * 64, len(content), (compute_digest(content),)) for content in contents)
    return ImageRelease("sample", "amd64", tuple(layers))


@dataclass
class ImageCluster:
    """The cluster in memory, whose machines also keep chunks."""

    cluster: Cluster
    chunks: dict[str, dict[str, bytes]] = field(default_factory=lambda: {"ams": {}, "fra": {}})
    received: list[tuple[str, bytes]] = field(default_factory=list)
    archives: dict[str, bytes] = field(default_factory=dict)

    def answer(self, name: str, step: steps.MachineStep, stdin: bytes) -> RemoteCommandResult | None:
        """Carry out a step for chunks, or return None."""
        match step:
            case ListChunks():
                return replace(OK, out="\n".join(self.chunks[name]))
            case SendChunk(digest):
                return replace(OK, out=base64.encodebytes(self.chunks[name][digest]).decode())
            case ReceiveChunk(digest):
                if compute_digest(stdin) != digest:
                    return RemoteCommandResult(1, "FAILED", "")
                self.chunks[name][digest] = stdin
                self.received.append((name, stdin))
                return OK
            case steps.ReceiveArchive(release):
                self.cluster.hosts[name].archive = stdin
                self.archives[release] = stdin
            case steps.SendArchive(release):
                return replace(OK, out=base64.b64encode(self.archives[release]).decode())
        return None

    async def deploy(self, release: str, image: ImageRelease, *uploads: bytes, stops: bool = False) -> OrderOutcome:
        archive = write_image_archive(image)
        self.received.clear()
        self.delete_uploads()
        for content in (archive, *uploads):
            (self.cluster.archives / compute_digest(content)).write_bytes(content)
        request = OrderRequest(release, OrderKind.DEPLOY, release, compute_digest(archive), stops_at_findings=stops)
        await self.cluster.records.update(lambda record: replace(record, order=ReleaseOrder(request, "jo", 0)))
        return await self.cluster.conduct()

    def delete_uploads(self) -> None:
        for upload in self.cluster.archives.iterdir():
            upload.unlink()


def make_image_cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> ImageCluster:
    made = ImageCluster(Cluster(monkeypatch, tmp_path))
    perform = Runner.perform

    async def perform_with_chunks(
        runner: Runner, step: steps.MachineStep, token: str, stdin: bytes | None = None
    ) -> RemoteCommandResult:
        return made.answer(runner.host.name, step, stdin or b"") or await perform(runner, step, token, stdin)

    monkeypatch.setattr(Runner, "perform", perform_with_chunks)
    return made


def store_image(machine: Scratch, release: str, *contents: bytes) -> None:
    for folder in ("images", "chunks", "releases"):
        (machine.root / folder).mkdir(parents=True, exist_ok=True)
    (machine.root / "images" / release).write_bytes(codec.dump(make_image(*contents)))
    for content in contents:
        (machine.root / "chunks" / compute_digest(content)).write_bytes(content)
