"""Tests when PostgreSQL may use `syncfs` before recovery, and when it must `fsync` each file."""

from pathlib import Path

import pytest

from flightmode.postgres.datadir.recovery_sync_method import choose_sync_method

MOUNTS = """\
22 1 254:0 / / rw,relatime shared:1 - {root} /dev/vda1 rw
40 22 254:16 / {at} rw,relatime shared:9 - {data} /dev/vdb rw
"""


@pytest.mark.parametrize(
    ("release", "root", "data", "expected"),
    [
        ("6.1.0-18-amd64", "xfs", "ext4", "syncfs"),
        ("5.8.0", "tmpfs", "xfs", "syncfs"),
        ("5.4.0-150-generic", "ext4", "ext4", "fsync"),
        ("6.1.0", "ext4", "overlay", "fsync"),
        ("6.1.0", "ext4", "zfs", "fsync"),
        ("unknown", "ext4", "ext4", "fsync"),
    ],
)
def test_only_where_an_error_is_reported(tmp_path: Path, release: str, root: str, data: str, expected: str) -> None:
    disk = tmp_path / "my data"
    (disk / "main").mkdir(parents=True)
    mounts = MOUNTS.format(root=root, data=data, at=str(disk).replace(" ", r"\040"))
    assert choose_sync_method(disk / "main", release, mounts) == expected


def test_all_its_places_have_to_be_usual(tmp_path: Path) -> None:
    data, other = tmp_path / "main", tmp_path / "archive"
    (data / "pg_tblspc").mkdir(parents=True)
    other.mkdir()
    mounts = MOUNTS.format(root="ext4", data="zfs", at=other)
    assert choose_sync_method(data, "6.1.0", mounts) == "syncfs"
    (data / "pg_tblspc" / "16400").symlink_to(other)
    assert choose_sync_method(data, "6.1.0", mounts) == "fsync"
