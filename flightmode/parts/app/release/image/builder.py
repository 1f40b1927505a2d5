"""The `ReleaseBuilder` for an image: each machine gets the chunks that it lacks, and unpacks them."""

import asyncio
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field

from flightmode.config import Config
from flightmode.errors import ChunksMissing
from flightmode.model.app.image_release import ImageRelease
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import find_problem, run_on_each, try_on_each
from flightmode.parts.app.machines.state import Problem, Problems
from flightmode.parts.app.machines.trusted_digests import compute_digest
from flightmode.parts.app.release.check.check_release import check_release
from flightmode.parts.app.release.check.rules.finding import AdmitEntrypoint, ReleaseFinding
from flightmode.parts.app.release.image.steps import (
    ListChunks,
    MakeDirectories,
    PrepareImage,
    ReceiveChunk,
    SendChunk,
    UnpackImage,
)

ReadChunk = Callable[[str], bytes]
"""Returns the chunk with this digest from the upload.  Raises OSError if that lacks it."""


def advise_on_port(image: ImageRelease, config: Config, output: str) -> list[str]:
    """Name the image's port, if the output of a failed start shows that nothing has listened on ours."""
    port = image.port or config.entry.port
    if "Connection refused" not in output or not image.ports or port in image.ports:
        return []
    exposed = image.ports[0]
    remedy = f"set `port = {exposed}` in [app.image], run `flightmode provision`, and deploy again"
    return [f"The image exposes port {exposed}. If it listens there, {remedy}."]


@dataclass(slots=True)
class ImageBuilder:
    """One release from an image, on machines that are locked."""

    machines: DeployMachines
    release: str
    archive: bytes = field(repr=False)
    image: ImageRelease
    read_chunk: ReadChunk | None
    _stored: dict[str, set[str]] = field(default_factory=dict)
    """The chunks that each machine says it has."""

    async def build(self, names: Sequence[str]) -> Problems:
        """Send and unpack the image, and return the problems.  Raises ChunksMissing."""
        machines = self.machines
        sizes = {digest: size for layer in self.image.layers for digest, size in layer.list_chunk_sizes().items()}
        problems = await try_on_each(names, self._prepare)
        if not problems:
            listings = await run_on_each(machines.links, lambda name: machines.run_step(name, ListChunks()))
            self._stored = {name: set(ran.out.split()) for name, ran in listings.items()}
            problems = await try_on_each(names, lambda name: self._make_room(name, sizes))
        for digest, size in sizes.items():
            lacking = [name for name in names if not problems and digest not in self._stored[name]]
            if lacking:
                problems = await self._send_chunk(digest, size, lacking)
        if not problems:
            unpack = UnpackImage(self.release)
            problems = await try_on_each(names, lambda name: machines.try_step(name, unpack))
        for name in names:
            machines.report(f"{name}: {'the image was not unpacked' if problems else 'unpacked'}")
        return problems

    async def check(self, names: Sequence[str], admit: AdmitEntrypoint) -> list[ReleaseFinding]:
        return await check_release(self.machines, names, self.release, self.image, admit)

    async def check_failed_build(self, problems: Problems) -> list[ReleaseFinding]:
        """An image whose build has failed is deleted at once, so nothing can be loaded."""
        return []

    def explain_failed_build(self, output: str) -> None:
        return None

    def advise_on_failure(self, output: str) -> list[str]:
        return advise_on_port(self.image, self.machines.config, output)

    async def _prepare(self, name: str) -> Problem | None:
        machines = self.machines
        machines.report(f"{name}: fetching {self.release}")
        if problem := await machines.try_step(name, MakeDirectories()):
            return problem
        problem = await machines.send_archive(name, self.release, self.archive)
        return problem or await machines.try_step(name, PrepareImage(self.release))

    async def _make_room(self, name: str, sizes: dict[str, int]) -> Problem | None:
        machines = self.machines
        lacking_bytes = sum(size for digest, size in sizes.items() if digest not in self._stored[name])
        machines.report(f"{name}: lacks {lacking_bytes / 10**6:.1f} of {sum(sizes.values()) / 10**6:.1f} MB")
        return await machines.try_step(
            name, steps.FreeDiskSpace((*machines.record.history, self.release), lacking_bytes)
        )

    async def _send_chunk(self, digest: str, size: int, names: Collection[str]) -> dict[str, Problem]:
        chunk = await self._find_chunk(digest)
        if len(chunk) != size:
            return dict.fromkeys(names, Problem("a layer of the image has another size than it declares"))

        async def send(name: str) -> Problem | None:
            return find_problem(await self.machines.run_step(name, ReceiveChunk(digest), chunk))

        return await try_on_each(names, send)

    async def _find_chunk(self, digest: str) -> bytes:
        """Return the chunk from the upload, or from any machine that has bytes with its digest."""
        if self.read_chunk is not None:
            try:
                chunk = await asyncio.to_thread(self.read_chunk, digest)
            except OSError:
                chunk = b""
            if compute_digest(chunk) == digest:
                return chunk
        for name in (name for name, stored in self._stored.items() if digest in stored):
            copy = await self.machines.download_file(name, SendChunk(digest))
            if copy is not None and compute_digest(copy) == digest:
                return copy
        raise ChunksMissing(
            f"no machine that answers has all layers of {self.release}. Deploy that image again, which uploads them.",
            hint="flightmode deploy --help",
        )
