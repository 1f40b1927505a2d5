"""What a deploy needs of a release, and the one place that decides whether that is source code or an image."""

from collections.abc import Sequence
from typing import Protocol

from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.state import Problems
from flightmode.parts.app.project.rules.build_failures import FailureExplanation
from flightmode.parts.app.release.archive import read_image
from flightmode.parts.app.release.check.rules.finding import AdmitEntrypoint, ReleaseFinding
from flightmode.parts.app.release.image.builder import ImageBuilder, ReadChunk
from flightmode.parts.app.release.source.builder import SourceBuilder


class ReleaseBuilder(Protocol):
    """Builds and checks one release, on machines that are locked."""

    @property
    def archive(self) -> bytes: ...

    async def build(self, names: Sequence[str]) -> Problems:
        """Turn the archive into a directory on each of these machines, from which the application can start."""

    async def check(self, names: Sequence[str], admit: AdmitEntrypoint) -> list[ReleaseFinding]:
        """Load the built release without serving it, and return what is wrong with its settings."""

    async def check_failed_build(self, problems: Problems) -> list[ReleaseFinding]:
        """Return the settings that may have caused these problems of `build`."""

    def explain_failed_build(self, output: str) -> FailureExplanation | None:
        """Name the cause of a failed build.  None: only the whole output can tell."""

    def advise_on_failure(self, output: str) -> list[str]:
        """Return the remedies for a failure of any step that apply only to this kind of release."""


def choose_builder(
    machines: DeployMachines, release: str, archive: bytes, read_chunk: ReadChunk | None = None
) -> ReleaseBuilder:
    """Return the builder for what the archive holds.  Raises ProjectUnfit."""
    if image := read_image(archive):
        return ImageBuilder(machines, release, archive, image, read_chunk)
    return SourceBuilder(machines, release, archive)
