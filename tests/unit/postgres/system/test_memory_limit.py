"""Which processes get the limit on memory."""

import resource
import subprocess
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import psutil
import pytest

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system.memory_limit import LIFTED_BYTES, apply_memory_limit, measure_usable_swap_mb
from tests.wait import until_blocking

TITLES = ["postgres: ams: app shop [local] idle", "postgres: ams: startup recovering 01"]


def test_all_but_recovery_get_the_limit_until_it_is_turned_off(tmp_path: Path) -> None:
    at = tmp_path
    config = PostgresConfig("ams", "", 1, at, at, at, at, at, None, (), (), (), "", 0, 0, 15, memory_mb=960)
    script = 'for title; do (exec -a "$title" cat) <&0 & done; wait'
    with subprocess.Popen(["bash", "-c", script, "-", *TITLES], cwd=at, stdin=subprocess.PIPE) as started:
        (at / "postmaster.pid").write_text(f"{started.pid}\n")
        parent = psutil.Process(started.pid)
        until_blocking(lambda: sorted(" ".join(each.cmdline()) for each in parent.children()) == TITLES, "the titles")
        processes = [parent, *sorted(parent.children(), key=psutil.Process.cmdline)]
        for is_on in (True, False):
            apply_memory_limit(replace(config, limits_memory=is_on))
            limited = [each.rlimit(resource.RLIMIT_DATA)[0] != resource.RLIM_INFINITY for each in processes]
            assert limited == [is_on, is_on, False]


def test_a_new_limit_leaves_a_lifted_process_alone(tmp_path: Path) -> None:
    at = tmp_path
    config = PostgresConfig("ams", "", 1, at, at, at, at, at, None, (), (), (), "", 0, 0, 15, memory_mb=960)
    with subprocess.Popen(["bash", "-c", "cat <&0 & cat <&0 & wait"], cwd=at, stdin=subprocess.PIPE) as started:
        (at / "postmaster.pid").write_text(f"{started.pid}\n")
        parent = psutil.Process(started.pid)
        until_blocking(lambda: len(parent.children()) == 2, "both processes")
        lifted, ordinary = parent.children()
        lifted.rlimit(resource.RLIMIT_DATA, (LIFTED_BYTES, resource.RLIM_INFINITY))
        apply_memory_limit(replace(config, limits_memory=True))
        assert lifted.rlimit(resource.RLIMIT_DATA)[0] == LIFTED_BYTES
        assert 0 < ordinary.rlimit(resource.RLIMIT_DATA)[0] < 960 << 20


@pytest.mark.parametrize(("total_mb", "is_lent", "usable_mb"), [(511, True, 0), (1535, True, 1023), (511, False, 511)])
def test_a_build_s_swap_file_does_not_raise_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, total_mb: int, is_lent: bool, usable_mb: int
) -> None:
    monkeypatch.setattr(psutil, "swap_memory", lambda: SimpleNamespace(total=total_mb << 20))
    monkeypatch.setattr("flightmode.postgres.system.memory_limit.SWAP_FILE", str(tmp_path / "swap"))
    if is_lent:
        (tmp_path / "swap").touch()
    assert measure_usable_swap_mb() == usable_mb
