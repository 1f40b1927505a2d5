"""Writes a release's archive: a commit's files, its front end, and the plan of its build."""

import gzip
import io
import tarfile
from collections.abc import Mapping
from typing import Final

from flightmode.model.app.app_paths import PROJECT_LINK
from flightmode.parts.app.project.build_plan import BuildPlan
from flightmode.store import codec

_PLAN: Final = ".flightmode-build.json"
"""The first file.  A machine that is added later builds by it, whatever has changed since."""


def write_archive(
    tar: bytes, plan: BuildPlan, folder: str, files: Mapping[str, bytes], edited: Mapping[str, bytes]
) -> bytes:
    """Return the compressed archive.

    `files` take the place of the commit's `folder`, and `edited` that of single files.
    """
    written = io.BytesIO()
    with (
        tarfile.open(fileobj=io.BytesIO(tar)) as source,
        gzip.GzipFile(fileobj=written, mode="wb", compresslevel=3, mtime=0) as compressed,
        tarfile.open(fileobj=compressed, mode="w") as archive,
    ):
        committed_s = max((each.mtime for each in source), default=0)

        def add_file(name: str, content: bytes) -> None:
            member = tarfile.TarInfo(name)
            member.size, member.mtime = len(content), committed_s
            archive.addfile(member, io.BytesIO(content))

        add_file(_PLAN, codec.dump(plan))
        for each in source:
            is_replaced = bool(folder) and f"{each.name}/".startswith(f"{folder}/")
            if not is_replaced and each.name not in (_PLAN, PROJECT_LINK, *edited):
                archive.addfile(each, source.extractfile(each) if each.isfile() else None)
        for name, content in files.items():
            add_file(f"{folder}/{name}", content)
        for name, content in edited.items():
            add_file(name, content)
        if plan.directory != ".":
            link = tarfile.TarInfo(PROJECT_LINK)
            link.type, link.linkname, link.mtime = tarfile.SYMTYPE, plan.directory, committed_s
            archive.addfile(link)
    return written.getvalue()


def read_plan(archive: bytes) -> BuildPlan | None:
    """Return an archive's plan.  One that an older Flightmode has packed has none."""
    if not tarfile.is_tarfile(io.BytesIO(archive)):
        # The machine's tar says what is wrong with it.
        return None
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        first = files.next()
        file = files.extractfile(first) if first and first.name == _PLAN else None
        return codec.load(BuildPlan, file.read()) if file else None


def list_paths(archive: bytes | None) -> list[str]:
    """Return the archive's files, if there is one."""
    if archive is None or not tarfile.is_tarfile(io.BytesIO(archive)):
        return []
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        return files.getnames()
