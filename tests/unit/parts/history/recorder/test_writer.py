"""The file stays private, bounded and readable, whatever is written and whatever the clock does."""

import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from flightmode.errors import RecordUnavailable, RecordUnwritable
from flightmode.model.monitoring.history_record import (
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    RecordedClockOffset,
    TrafficCount,
    VerdictDay,
    VerdictSpan,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.recorder import writer as of_writer
from flightmode.parts.history.recorder.reader import RecordReader
from flightmode.parts.history.recorder.writer import RecordBatch, RecordWriter

DAY_S = 86400
T0 = 20_000.0 * DAY_S
TERM = HistoryEvent(T0, HistoryEventKind.TERM, "why", "fra", key="term:2", term=2, previous="ams", did=("a", "b"))


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "record" / "record.sqlite"


def reader(path: Path) -> RecordReader:
    return RecordReader(path, "ams", lambda: T0)


def write(path: Path, batch: RecordBatch, wall_s: float = T0) -> None:
    with closing(RecordWriter(path)) as writer:
        writer.write(batch, wall_s)


def days(count: int) -> RecordBatch:
    starts = [T0 + day * DAY_S for day in range(count)]
    return RecordBatch(
        [ClusterSample(each) for each in starts],
        [
            TERM,
            HistoryEvent(T0, HistoryEventKind.PAUSE),
            *(HistoryEvent(each, HistoryEventKind.AUDIT_ENTRY) for each in starts),
        ],
        [VerdictSpan(each, each + 10, CustomerVerdict.SERVED) for each in starts],
        [TrafficCount(each, each, "proxy", "web", "1", failed=1) for each in starts],
        [RecordedClockOffset(each, "fra", 0.5) for each in starts],
    )


def test_a_write_is_in_private_files_that_a_copy_can_recover(path: Path, tmp_path: Path) -> None:
    sample = ClusterSample(T0, CustomerVerdict.HURT, "ams", 4, "sync", 1.5, 2, 3, 4, 5, 6, 7, 8, 9, (*range(17),))
    count, offset = (
        TrafficCount(T0, T0 + 1, "entry", "web", "1", 2, 3, 4, 5),
        RecordedClockOffset(T0, "fra", 0.5, 0.1),
    )
    with closing(RecordWriter(path)) as writer:
        writer.write(RecordBatch([sample], [TERM, TERM], [], [count], [offset]), T0)
        assert {each.stat().st_mode & 0o777 for each in path.parent.iterdir()} == {0o600}
        assert writer._db is not None
        assert writer._db.execute("PRAGMA synchronous").fetchone() == (2,)
        (pages,) = writer._db.execute("PRAGMA max_page_count").fetchone()
        assert pages * 4096 <= 180_000_000
        copy = shutil.copytree(path.parent, tmp_path / "copy") / path.name
    found = reader(copy).read_record_page(T0, T0)
    assert (found.events, found.counts, found.offsets) == ((TERM,), (count,), (offset,))
    assert reader(copy).read_samples(T0, T0).samples == (sample,)


def test_a_power_loss_in_a_write_loses_only_that_write(path: Path, tmp_path: Path) -> None:
    wal = path.with_name(f"{path.name}-wal")
    with closing(RecordWriter(path)) as writer:
        writer.write(RecordBatch([ClusterSample(T0)]), T0)
        synced = wal.stat().st_size
        writer.write(RecordBatch([ClusterSample(T0 + 1)], [TERM]), T0)
        stored, logged = path.read_bytes(), wal.read_bytes()
    torn = logged[:synced] + bytes(512) + logged[synced + 512 :]
    for at, left in enumerate((logged[: synced + 5000], logged[:-1], torn)):
        copy = tmp_path / f"after{at}"
        copy.write_bytes(stored)
        copy.with_name(f"{copy.name}-wal").write_bytes(left)
        write(copy, RecordBatch([ClusterSample(T0 + 2)]))
        assert reader(copy).read_samples(0, 2 * T0).samples == (
            ClusterSample(T0),
            ClusterSample(T0 + 2),
        )
        assert not reader(copy).read_record_page(0, 2 * T0).events


def test_spans_are_joined_and_their_seconds_go_to_the_right_days(path: Path) -> None:
    served = [
        VerdictSpan(T0 - 30, T0 - 20, CustomerVerdict.SERVED),
        VerdictSpan(T0 - 20, T0 - 4, CustomerVerdict.SERVED),
    ]
    rest = [
        VerdictSpan(T0 - 4, T0 + 6, CustomerVerdict.STOPPED),
        VerdictSpan(T0 + 9, T0 + 10, CustomerVerdict.STOPPED),
    ]
    write(path, RecordBatch(spans=served + rest))
    found = reader(path).read_uptime(T0 - 100, T0 + 100)
    assert found.spans == (VerdictSpan(T0 - 30, T0 - 4, CustomerVerdict.SERVED), *rest)
    assert found.days == (
        VerdictDay(T0 - DAY_S, served_s=26, stopped_s=4),
        VerdictDay(T0, stopped_s=7),
    )


@pytest.mark.parametrize(("count", "spans", "lasting"), [(40, 40, 2), (410, 401, 0)])
def test_facts_last_30_days_and_the_uptime_400(path: Path, count: int, spans: int, lasting: int) -> None:
    write(path, days(count))
    write(path, RecordBatch(), end_s := T0 + (count - 1) * DAY_S + 5)
    found, kept = reader(path).read_record_page(0, end_s), reader(path).read_uptime(0, end_s)
    assert len(reader(path).read_samples(0, end_s).samples) == len(found.counts) == 31
    assert (len(found.events), len(kept.spans), len(kept.events)) == (31 + lasting, spans, lasting)
    assert len(kept.offsets) == spans
    assert spans <= len(kept.days) <= spans + 1


def test_a_clock_that_jumps_ahead_expires_nothing(path: Path) -> None:
    write(path, days(30))
    later_s = T0 + 3650 * DAY_S
    write(
        path,
        RecordBatch(spans=[VerdictSpan(later_s, later_s + 10, CustomerVerdict.SERVED)]),
        later_s,
    )
    write(path, RecordBatch(), later_s + 7200)
    assert len(reader(path).read_samples(0, later_s).samples) == 30


@pytest.mark.slow
def test_a_flood_stays_within_the_limit_and_shortens_only_its_own_history(path: Path) -> None:
    write(path, days(30))
    with closing(RecordWriter(path, most_bytes := 1_000_000)) as writer:
        # A batch must fit into the tenth of the limit that is left for SQLite's WAL and its index.
        for at in range(80):
            writer.write(
                RecordBatch(events=[HistoryEvent(T0 + at, HistoryEventKind.POSTGRES_ERROR, "x" * 999)] * 45),
                T0,
            )
            assert sum(each.stat().st_size for each in path.parent.iterdir()) <= most_bytes
    events = reader(path).read_record_page(0, 2 * T0).events
    assert sum(each.kind != HistoryEventKind.POSTGRES_ERROR for each in events) == 32
    errors = [each.wall_s for each in events if each.kind == HistoryEventKind.POSTGRES_ERROR]
    assert errors[0] > T0
    assert errors[-1] == T0 + 79
    assert len(reader(path).read_samples(0, 2 * T0).samples) == 30


@pytest.mark.parametrize("is_header", [True, False])
def test_a_damaged_file_is_set_aside_and_what_can_be_read_is_kept(path: Path, is_header: bool) -> None:
    write(path, days(3))
    with path.open("r+b") as file:
        file.seek(0 if is_header else 4096)  # The second page has the samples.
        file.write(b"\xff" * 4096)
    with pytest.raises(RecordUnavailable):
        reader(path).read_latest_sample()
    write(path, RecordBatch([ClusterSample(T0 + 1)]))
    found = reader(path).read_record_page(0, 2 * T0)
    assert [each.code for each in found.events if each.kind == HistoryEventKind.RECORD] == ["damaged"]
    assert len(found.spans) == (0 if is_header else 3)
    assert reader(path).read_latest_sample().sample == ClusterSample(T0 + 1)
    assert path.with_suffix(".sqlite.damaged").exists()


@pytest.mark.parametrize(("most_bytes", "spare_bytes"), [(900_000, 10**9), (10**8, 600_000)])
def test_a_rescue_keeps_the_newest_rows_that_fit_the_limit_and_the_disk(
    path: Path, monkeypatch: pytest.MonkeyPatch, most_bytes: int, spare_bytes: int
) -> None:
    write(
        path,
        RecordBatch(events=[HistoryEvent(T0 + at, HistoryEventKind.AUDIT_ENTRY, "x" * 400) for at in range(1000)]),
    )
    with path.open("r+b") as file:
        file.seek(4096)
        file.write(b"\xff" * 4096)
    damaged_bytes = path.stat().st_size
    monkeypatch.setattr(RecordWriter, "_spare_disk_bytes", lambda _: spare_bytes)
    with closing(RecordWriter(path, most_bytes)) as writer:
        writer.write(RecordBatch([ClusterSample(T0)]), T0)
    assert path.stat().st_size <= min(most_bytes - damaged_bytes, spare_bytes / 2)
    assert reader(path).read_record_page(0, 2 * T0).events[-1].wall_s == T0 + 999


def test_a_reader_that_never_ends_does_not_let_the_wal_grow(path: Path) -> None:
    flood = RecordBatch(events=[HistoryEvent(T0, HistoryEventKind.AUDIT_ENTRY, "x" * 400)] * 100)
    with closing(RecordWriter(path, 1_000_000)) as writer:
        writer.write(RecordBatch(), T0)
        with closing(sqlite3.connect(path)) as db:
            db.execute("BEGIN")
            db.execute("SELECT * FROM events").fetchall()
            assert writer._db is not None
            writer._db.execute("PRAGMA busy_timeout = 0")
            with pytest.raises(RecordUnwritable, match="keeps a transaction open"):
                list(map(writer.write, [flood] * 3, [T0] * 3, strict=True))
        writer.write(RecordBatch([ClusterSample(T0)]), T0)


def test_the_file_of_a_newer_release_is_left_alone(path: Path) -> None:
    write(path, days(1))
    with closing(sqlite3.connect(path)) as db:
        db.execute("PRAGMA user_version = 2")
    before = path.read_bytes()
    with pytest.raises(RecordUnwritable, match="newer release"):
        write(path, days(2))
    assert path.read_bytes() == before


def test_the_last_free_space_is_not_taken(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(of_writer, "_LEFT_FREE_BYTES", 1 << 62)
    with pytest.raises(RecordUnwritable, match="almost full"):
        write(path, days(1))
    assert not list(path.parent.iterdir())


def test_a_deleted_file_is_begun_again(path: Path) -> None:
    with closing(RecordWriter(path)) as writer:
        writer.write(days(1), T0)
        shutil.rmtree(path.parent)
        writer.write(RecordBatch([ClusterSample(T0 + 1)]), T0)
    assert reader(path).read_latest_sample().sample == ClusterSample(T0 + 1)
