"""`init` on a disk that loses what was not flushed."""

import itertools
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos import disks
from flightmode.errors import DirectoryUnwritable
from flightmode.operations.init import ExtraSettings, NewClusterDir, build_node_settings, create_cluster_dir
from flightmode.provision.host_file_bundle import list_expiry_warnings, load_host_bundle

pytestmark = [
    pytest.mark.slow,
    pytest.mark.timeout(600),
    pytest.mark.skipif(os.geteuid() != 0 or disks.missing() is not None, reason="needs root and loop devices"),
]


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[disks.Disks]:
    made = disks.Disks(tmp_path, ["laptop"], 4096)
    (tmp_path / "disk").mkdir()
    try:
        made.put_under("laptop", tmp_path / "disk")
        yield made
    finally:
        disks.unmount_all(tmp_path)


def init(home: Path) -> NewClusterDir:
    nodes = build_node_settings(["ams=10.0.0.1", "fra=10.0.0.2"], "wit=10.0.0.3")
    login, extra = ("root", 22, None), ExtraSettings({})
    return create_cluster_dir(
        home, "main", nodes, adopt=None, login=login, report=print, postgres_major=15, extra=extra
    )


def test_a_cut_right_after_init_changes_no_file(disk: disks.Disks, tmp_path: Path) -> None:
    init(tmp_path / "disk/cluster")
    before = {path: path.read_bytes() for path in (tmp_path / "disk").rglob("*") if path.is_file()}
    disk.lose_power("laptop")
    disk.mount("laptop")
    damaged = [path for path, content in before.items() if not path.exists() or path.read_bytes() != content]
    print(f"{len(damaged)} of {len(before)} files are empty or missing")
    assert damaged == []


def test_init_finishes_after_a_cut_at_any_flush(
    disk: disks.Disks, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    fsync, left = os.fsync, 0

    def flush_or_die(handle: int) -> None:
        nonlocal left
        if (left := left - 1) == 0:
            disk.die("laptop")
        fsync(handle)

    monkeypatch.setattr(os, "fsync", flush_or_die)
    for moment in itertools.count(1):
        home, left = tmp_path / f"disk/{moment}", moment
        try:
            init(home)
            break
        except DirectoryUnwritable:
            disk.lose_power("laptop")
            disk.mount("laptop")
        made = init(home)
        assert list_expiry_warnings(made.config, made.path, made.config.nodes) == []
        for node in made.config.nodes:
            files = load_host_bundle(made.config, made.path, node).files
            assert files["secrets/heartbeat"] == (home / "secrets/heartbeat").read_bytes()
            assert [name for name in files if "/." in name] == []
    print(f"cut at {moment - 1} flushes")
    assert left > 0, "init has succeeded on a dead disk"
