"""Which segments are kept before a rewind."""

import time
from pathlib import Path

import pytest

from flightmode.model.backups.backup_archive import WalSegment
from flightmode.model.wal.lsn import PAGE_HEADER, Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.postgres.datadir.diverged_wal import expire_diverged_wal, keep_diverged_wal, locate_diverged_wal

SEGMENT_BYTES = 1 << 20


def write_segment(data_dir: Path, number: int, *, written_as: int) -> Path:
    """Write a segment of timeline 1.  A recycled one was last written under an earlier number."""
    path = data_dir / "pg_wal" / WalSegment(1, number).file_name(SEGMENT_BYTES)
    path.parent.mkdir(parents=True, exist_ok=True)
    header = PAGE_HEADER.pack(0, 0, 1, written_as * SEGMENT_BYTES, 0)
    path.write_bytes(header.ljust(SEGMENT_BYTES, b"w"))
    return path


@pytest.mark.parametrize("fork_offset", [0, 4096], ids=["between segments", "inside a segment"])
def test_the_used_segments_from_the_fork_on_are_kept(tmp_path: Path, fork_offset: int) -> None:
    data_dir = tmp_path / "data"
    write_segment(data_dir, 2, written_as=2)
    diverged = [write_segment(data_dir, number, written_as=number) for number in (3, 4)]
    write_segment(data_dir, 5, written_as=1)
    contents = {path.name: path.read_bytes() for path in diverged}
    keep_diverged_wal(data_dir, TimelineHistory(2, (TimelineSwitch(1, Lsn(3 * SEGMENT_BYTES + fork_offset)),)))
    diverged[0].write_bytes(b"pg_rewind overwrites this segment in place")
    assert {path.name: path.read_bytes() for path in locate_diverged_wal(data_dir).iterdir()} == contents


@pytest.mark.parametrize(("days", "kept_count"), [(6, 1), (8, 0)])
def test_a_kept_segment_expires_after_seven_days(tmp_path: Path, days: int, kept_count: int) -> None:
    data_dir = tmp_path / "data"
    write_segment(data_dir, 3, written_as=3)
    keep_diverged_wal(data_dir, TimelineHistory(2, (TimelineSwitch(1, Lsn(3 * SEGMENT_BYTES)),)))
    expire_diverged_wal(data_dir, time.time() + days * 86400)
    assert len(list(locate_diverged_wal(data_dir).iterdir())) == kept_count
