"""A sample has only bytes that have really arrived."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.model.wal.longest_history import build_node_copy
from flightmode.model.wal.lsn import WAL_PAGE_BYTES, Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.postgres.wal import read_samples
from flightmode.postgres.wal.read_samples import take_sample
from tests.unit.postgres.wal.read_samples_setup import SIZE, build_page


def test_a_stalled_wal_switch_has_the_sample_of_a_finished_one(tmp_path: Path) -> None:
    (tmp_path / "pg_wal").mkdir()
    used = b"".join(build_page(2 * SIZE + n * WAL_PAGE_BYTES) for n in range(3))
    recycled = b"".join(map(build_page, range(SIZE, 2 * SIZE, WAL_PAGE_BYTES)))
    samples = set()
    for rest in (recycled, bytes(SIZE)):
        (tmp_path / "pg_wal" / "000000010000000000000002").write_bytes(used + rest[len(used) :])
        samples.add(take_sample(tmp_path, "7", TimelineHistory(1), 3 * SIZE, SIZE))
    assert [each and each.end for each in samples] == [2 * SIZE + 2 * WAL_PAGE_BYTES + 100]


def test_a_page_that_is_torn_after_its_wal_switch_has_the_sample_of_a_whole_one(tmp_path: Path) -> None:
    (tmp_path / "pg_wal").mkdir()
    used = build_page(2 * SIZE)[:100]
    samples = set()
    for rest in (b"r", b"\0"):
        (tmp_path / "pg_wal" / "000000010000000000000002").write_bytes(used.ljust(4096, b"\0").ljust(SIZE, rest))
        samples.add(take_sample(tmp_path, "7", TimelineHistory(1), 3 * SIZE, SIZE))
    assert [each and each.end for each in samples] == [2 * SIZE + 100]


def test_a_place_that_two_timelines_may_have_gives_no_sample(tmp_path: Path) -> None:
    (tmp_path / "pg_wal").mkdir()
    for timeline in (1, 2):
        (tmp_path / "pg_wal" / f"{timeline:08}{2:016}").write_bytes(build_page(2 * SIZE))
    fork = Lsn(2 * SIZE + 48)
    forked = TimelineHistory(2, (TimelineSwitch(1, fork),))
    assert take_sample(tmp_path, "7", forked, fork + 8, SIZE)
    assert not take_sample(tmp_path, "7", forked, fork, SIZE)
    assert not take_sample(tmp_path, "7", TimelineHistory(1), fork + 8, SIZE)


async def test_a_match_reads_the_file_of_the_standbys_timeline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "pg_wal").mkdir()
    (tmp_path / "pg_wal" / "000000010000000000000002").write_bytes(page := build_page(2 * SIZE))
    monkeypatch.setattr(read_samples, "read_segment_bytes", AsyncMock(return_value=SIZE))
    monkeypatch.setattr(read_samples, "_fetch_piece", fetch := AsyncMock(return_value=page[:48]))
    own, config = build_node_copy("ams", TimelineHistory(1), Lsn(2 * SIZE + 48)), Mock(data_dir=tmp_path)
    forked = TimelineHistory(2, (TimelineSwitch(1, own.end),))
    assert (await read_samples.match_wal(config, "fra", own, forked)).is_equal
    fetch.assert_awaited_once_with(config, "fra", ("000000020000000000000002", 0, 48))
