"""Unpacks a commit into a temporary directory, from which docker or podman builds the image."""

import io
import tarfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.git_commit import export_commit


@dataclass(frozen=True, slots=True)
class BuildContext:
    """A clean copy of a commit, for the build of an image."""

    directory: Path
    dockerfile: Path
    commit: str
    subject: str
    caution: str


@contextmanager
def export_build_context(project: Path, revision: str, dockerfile: str) -> Iterator[BuildContext]:
    """Yield a copy of the project as it is in that commit.  Raises ProjectUnfit."""
    export = export_commit(project, revision)
    # A link out of the project may have its target in the image.
    export.refuse_incomplete(allows_outside_links=True)
    export.refuse_cluster_secrets()
    with TemporaryDirectory(prefix="flightmode-build-") as name:
        root = Path(name) / "commit"
        directory = root / export.project.directory
        with tarfile.open(fileobj=io.BytesIO(export.tar)) as files:
            # git writes no path that leaves the directory, and none behind a link.
            files.extraction_filter = lambda member, _: member
            # git gives each file the commit's time, in seconds, which two commits can share.  BuildKit would take
            # a file of the same size and time from the previous build.
            for member in files:
                member.mtime = time.time()
            files.extractall(root)
        path = directory / dockerfile
        # Both files may be marked export-ignore, and the Dockerfile may lie above the project.
        if not export.project.has_file(dockerfile):
            content = export.read_committed_file(dockerfile)
            if content is None:
                raise ProjectUnfit(
                    f"{export.label} has no {dockerfile}.\nCommit it, or correct `app.image.dockerfile`."
                )
            path = Path(name) / "Dockerfile"
            path.write_bytes(content)
        ignored = directory / ".dockerignore"
        if not ignored.is_symlink() and (patterns := export.read_committed_file(ignored.name)):
            ignored.write_bytes(patterns)
        subject = export.read_subject()
        caution = export.describe_uncommitted_changes(includes_workspace=False)
        yield BuildContext(directory, path, export.commit, subject, caution)
