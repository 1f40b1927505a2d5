"""Puts each test into exactly one tier, and keeps core tests from using what core lacks."""

import os
import re
import subprocess
from collections.abc import Iterable, Iterator, Set
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from chaos.programs import ROOT as CONDA_PROGRAMS

CORE, EXTENDED, STORY = TIERS = ("core", "extended", "story")
PARALLEL = "parallel"
WEEKLY = "weekly"
SIMULATION = "tests/simulation/"

_MARKS_OF_A_FILE = re.compile(r"^pytestmark = (\[[^\]]*|.*)", re.MULTILINE)

_NOT_IN_CORE = frozenset(
    {"chromium", "debootstrap", "go", "java", "node", "pgbouncer", "php", "ruby"}
    | {"bsd-csh", "elvish", "fish", "tcsh", "xonsh", "zsh"}
    | {"sshd", "strace", "systemd-nspawn"}
    | {"busybox", "docker-registry", "podman", "skopeo", "zstd"}
)
"""`./dev test` does not install these programs."""
_OF_SINGLE_SERVERS = frozenset({"machine", "bench", "leader", "pair", "scene", "shop", "steward", "storages"})
"""These fixtures start no agent, so nothing takes a starved server for a dead one."""
_CLUSTER_IMPORT = re.compile(
    r"^from (flightmode\.demo\.(lab|cluster)"
    r"|tests\.integration\.(live_cluster|etcd_cluster|guarded_etcd|entry_bed))\b",
    re.MULTILINE,
)
"""Agents, etcd's members and HAProxy take a starved peer for a dead one."""


def tier_of(file: str, marks: Set[str]) -> str:
    """Return the tier of a test with these marks. `file` is relative to the checkout."""
    if file.startswith("tests/hosts/"):
        return STORY
    return EXTENDED if marks & {"slow", "long", "timing", "hosts", WEEKLY} else CORE


def every_other_in_core(values: Iterable[object]) -> list[object]:
    """Return the cases of a costly sweep. The first, the third and so on are core, and the others are `slow`."""
    return [pytest.param(value, marks=pytest.mark.slow) if index % 2 else value for index, value in enumerate(values)]


def sample_in_core(values: Iterable[object], *core: object) -> list[object]:
    """Return the cases of a sweep whose first one shows little. Those in `core` are core, and the others `slow`."""
    return [value if value in core else pytest.param(value, marks=pytest.mark.slow) for value in values]


def may_have_core_tests(file: str, source: str) -> bool:
    """Judge a test file by its `pytestmark`, without the cost of importing it."""
    marks = re.findall(r"pytest\.mark\.(\w+)", " ".join(_MARKS_OF_A_FILE.findall(source)))
    return tier_of(file, set(marks)) == CORE


def is_parallel(file: str, marks: Set[str], fixtures: Set[str], source: str) -> bool:
    """Whether an extended test may run beside others: it only computes, or uses single servers.

    `source` is the text of its file.
    """
    folders = (SIMULATION, "tests/unit/", "tests/house/", "tests/integration/proxy/replay/")
    is_small = file.startswith(folders) or bool(fixtures & _OF_SINGLE_SERVERS)
    has_no_cluster = file.startswith("tests/integration/") and not _CLUSTER_IMPORT.search(source)
    return (is_small or has_no_cluster) and not marks & {"timing", "hosts"}


def file_of(test_id: str) -> str:
    """Return the file of one of pytest's test IDs."""
    return test_id.partition("::")[0]


def unit_of(test_id: str) -> str:
    """Return what is timed and scheduled as one: a single story, or else the test's whole file.

    The tests of a file may share a cluster. Stories share nothing, and each takes minutes.
    """
    file = file_of(test_id)
    return test_id if tier_of(file, set()) == STORY else file


def core_lacks(program: str) -> bool:
    """Whether a fresh machine lacks this program during `./dev test`."""
    return Path(program).name in _NOT_IN_CORE or Path(program).is_relative_to(CONDA_PROGRAMS)


@contextmanager
def only_core_programs() -> Iterator[None]:
    """Fail a test that starts a program of the longer tiers.

    A developer's machine has all of them, so only a fresh machine would notice otherwise.
    """
    start = subprocess.Popen.__init__

    def checked(self: Any, args: Any, *more: Any, **options: Any) -> None:
        program = os.fsdecode(args if isinstance(args, str | bytes | Path) else args[0])
        if core_lacks(program):
            self._child_created = False  # Popen's destructor reads it.
            pytest.fail(f"./dev test does not install {program}: mark this test `slow`")
        start(self, args, *more, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(subprocess.Popen, "__init__", checked)
        yield
