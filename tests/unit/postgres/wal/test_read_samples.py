"""A sample has only bytes that have really arrived."""

from pathlib import Path

from flightmode.model.wal.lsn import WAL_PAGE_BYTES, Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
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
