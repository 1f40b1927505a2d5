"""An archive can come from CI, so a database node reads it with little memory, and refuses a plan that is no good."""

import gzip
import tarfile
import tracemalloc
from contextlib import suppress
from dataclasses import replace

import pytest

from flightmode.errors import ProjectUnfit
from flightmode.parts.app.project.rules.build_plan import BuildPlan, PackageInstaller
from flightmode.parts.app.project.rules.python_version import PythonRange
from flightmode.parts.app.release.archive import list_paths, read_plan, write_archive

PLAN = BuildPlan("uv.lock", PythonRange(">=3.12"), PackageInstaller.UV_SYNC)


def pack(plan: BuildPlan) -> bytes:
    return write_archive(bytes(1024), plan, "dist", {"a.js": b"a"}, {})


def test_an_ordinary_archive_is_read() -> None:
    assert read_plan(pack(PLAN)) == PLAN
    assert list_paths(pack(PLAN)) == [".flightmode-build.json", "dist/a.js"]


@pytest.mark.parametrize(
    "plan",
    [
        replace(PLAN, python=PythonRange("$(id)")),
        replace(PLAN, python=PythonRange("<3")),
        replace(PLAN, uv_version="latest"),
        replace(PLAN, directory="a" * 2**20),
    ],
    ids=["no range", "no Python", "no uv", "too large"],
)
def test_an_unusable_plan_is_refused(plan: BuildPlan) -> None:
    with pytest.raises(ProjectUnfit):
        read_plan(pack(plan))


@pytest.mark.slow_but_first
@pytest.mark.parametrize("kind", [tarfile.REGTYPE, tarfile.GNUTYPE_LONGNAME])
def test_a_large_member_is_not_unpacked(kind: bytes) -> None:
    member = tarfile.TarInfo(".flightmode-build.json")
    member.type = kind
    member.size = 2**25
    archive = gzip.compress(member.tobuf() + bytes(member.size + 1024), compresslevel=1)
    tracemalloc.start()
    try:
        with suppress(ProjectUnfit):
            read_plan(archive)
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 2**23
