"""The scan finds the files that PostgreSQL's user can't read or write."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.model.cluster.failover_readiness_results import InaccessibleFiles
from flightmode.postgres.health.file_access import FileAccessScanner
from tests.unit.postgres.sample_node import CONFIG
from tests.wait import NEVER_S


@pytest.fixture
def data_dir(tmp_path: Path) -> Path:
    for name in ("data/base/5", "data/pg_tblspc", "wal", "space/PG_15", "elsewhere"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "data/pg_wal").symlink_to(tmp_path / "wal")
    (tmp_path / "data/pg_tblspc/16400").symlink_to(tmp_path / "space")
    (tmp_path / "data/other").symlink_to(tmp_path / "elsewhere")
    (tmp_path / "elsewhere/not ours").touch(0o000)
    return tmp_path / "data"


def build_scanner(data_dir: Path) -> FileAccessScanner:
    return FileAccessScanner(replace(CONFIG, data_dir=data_dir, user="postgres", uid=os.getuid(), gid=os.getgid()))


def scan(scanner: FileAccessScanner, for_s: float = NEVER_S) -> InaccessibleFiles | None:
    scanner.scan(for_s)
    return scanner.result


@pytest.mark.parametrize("name", ["data/server.key", "data/base/5/1259", "wal/copy", "space/PG_15/1"])
@pytest.mark.parametrize("mode", [0o400, 0o200, 0o066])
def test_a_file_is_named_until_it_is_repaired(data_dir: Path, name: str, mode: int) -> None:
    scanner = build_scanner(data_dir)
    assert scan(scanner) is None
    path = data_dir.parent / name
    path.touch()
    path.chmod(mode)
    root = data_dir.parent / name.partition("/")[0]
    assert scan(scanner) == InaccessibleFiles("postgres", (str(path),), False, (str(root),))
    path.chmod(0o600)
    assert scan(scanner, for_s=0.0) is None


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
@pytest.mark.parametrize(
    ("gid", "mode", "is_named"), [(4242, 0o600, True), (4242, 0o644, True), (4242, 0o666, False), (0, 0o660, False)]
)
def test_a_file_of_another_user_counts_by_its_mode(data_dir: Path, gid: int, mode: int, is_named: bool) -> None:
    path = data_dir / "postgresql.conf.bak"
    path.touch()
    path.chmod(mode)
    os.chown(path, 4242, gid)
    assert (scan(build_scanner(data_dir)) is not None) == is_named


def test_a_directory_is_named_without_its_files(data_dir: Path) -> None:
    path = data_dir.parent / "space/lost+found"
    path.mkdir()
    (path / "file").touch(0o000)
    path.chmod(0o500)
    files = scan(build_scanner(data_dir))
    assert files is not None
    assert files.paths == (str(path),)


def test_the_report_stays_short_and_printable(data_dir: Path) -> None:
    for number in range(500):
        (data_dir / os.fsdecode(b"\xff\n%03d" % number)).touch(0o000)
    files = scan(build_scanner(data_dir))
    assert files is not None
    assert (len(files.paths), files.has_more) == (3, True)
    assert all(path.isprintable() for path in files.paths)


def test_a_scan_without_time_sees_the_top_at_once_and_the_rest_in_later_calls(data_dir: Path) -> None:
    (data_dir / "a.bak").touch(0o000)
    (data_dir / "base/5/b.bak").touch(0o000)
    scanner = build_scanner(data_dir)
    reports = [scan(scanner, for_s=0.0) for _ in range(30)]
    counts = [len(files.paths) for files in reports if files is not None]
    assert (len(counts), counts[0], counts[-1]) == (30, 1, 2)
    assert counts == sorted(counts), "a new walk forgets nothing"
