"""Reads the record while the steward writes it.  Every call blocks, and its answer is bounded."""

import math
import re
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any, Final

from flightmode.errors import RecordUnavailable, RequestWrong
from flightmode.model.monitoring.history_feed_messages import NO_SAMPLES, STALE_S
from flightmode.model.monitoring.history_record import (
    EVERY_S,
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    HistoryPage,
    HistorySeries,
    RecordedClockOffset,
    RecorderStatus,
    SamplesPage,
    SeriesPoint,
    TrafficCount,
    UptimePage,
    VerdictDay,
    VerdictSpan,
    latency_quantile_s,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.recorder import schema
from flightmode.parts.history.recorder.schema import DAY_S, GAUGES, LONG_LIVED, SUMS

PAGE_ROWS: Final = 2000
"""The most rows of each list in one answer."""
MOST_POINTS: Final = 2000
_OFFSETS_BEFORE_S: Final = 3700.0
_EVENT: Final = ("wall_s", "kind", "key", "lasted_s", "data")
_SPAN: Final = ("from_s", "to_s", "customers")
_FIGURES: Final = ", ".join([*(f"max({n})" for n in GAUGES), *(f"sum({n})" for n in SUMS)])

Row = tuple[Any, ...]


class RecordReader:
    """One node's record.  A missing file is an empty record.

    Every method raises RecordUnavailable, and RequestWrong for an `after` that no answer had.
    """

    def __init__(self, path: Path, node: str, wall_s: Callable[[], float]) -> None:
        self.node, self.wall_s, self._path = node, wall_s, path

    def read_record_page(self, from_s: float, to_s: float, after: str = "", *, all_counts: bool = False) -> HistoryPage:
        """Return one page of the events, spans, counts and offsets of a period."""
        counted = "to_s >= ? AND from_s <= ?" + ("" if all_counts else " AND failed > 0")
        with self._open_transaction() as db:
            pages = _Paginator(db, after, 4)
            events = pages.fetch_rows("events", _EVENT, "wall_s BETWEEN ? AND ?", from_s, to_s)
            spans = pages.fetch_rows("spans", _SPAN, "to_s >= ? AND from_s <= ?", from_s, to_s)
            counts = pages.fetch_rows("counts", schema.COUNT, counted, from_s, to_s)
            offsets = _read_clock_offsets(pages, from_s, to_s)
            return HistoryPage(
                self.node,
                self.wall_s(),
                tuple(map(schema.row_to_event, events)),
                tuple(map(_row_to_span, spans)),
                tuple(TrafficCount(*each) for each in counts),
                offsets,
                pages.next_cursor,
            )

    def read_samples(self, from_s: float, to_s: float, after: str = "") -> SamplesPage:
        """Return one page of the samples of a period."""
        with self._open_transaction() as db:
            pages = _Paginator(db, after, 1)
            rows = pages.fetch_rows("samples", schema.SAMPLE, "wall_s BETWEEN ? AND ?", from_s, to_s)
            return SamplesPage(self.node, self.wall_s(), tuple(map(schema.row_to_sample, rows)), pages.next_cursor)

    def read_uptime(self, from_s: float, to_s: float, after: str = "") -> UptimePage:
        """Return one page of the days, spans, terms and drills of a period."""
        long_lived = f"kind IN ({LONG_LIVED}, '{HistoryEventKind.CLOCK_STEP}') AND wall_s BETWEEN ? AND ?"
        with self._open_transaction() as db:
            pages = _Paginator(db, after, 4)
            days = pages.fetch_rows("days", schema.DAY, "from_s > ? AND from_s <= ?", from_s - DAY_S, to_s)
            spans = pages.fetch_rows("spans", _SPAN, "to_s >= ? AND from_s <= ?", from_s, to_s)
            events = pages.fetch_rows("events", _EVENT, long_lived, from_s, to_s)
            offsets = _read_clock_offsets(pages, from_s, to_s)
            return UptimePage(
                self.node,
                self.wall_s(),
                tuple(VerdictDay(*each) for each in days),
                tuple(map(_row_to_span, spans)),
                tuple(map(schema.row_to_event, events)),
                pages.next_cursor,
                offsets,
            )

    def read_series(self, from_s: float, to_s: float, points: int = 700) -> HistorySeries:
        """Return a period in at most that many even steps.  Long steps come from the roll-ups."""
        wanted_s = (to_s - from_s) / (min(max(points, 2), MOST_POINTS) - 1)
        unit_s = max((each for each in schema.ROLLUP_STEPS_S if each <= wanted_s), default=0)
        step_s = max(math.ceil(wanted_s / (unit_s or EVERY_S)), 1) * int(unit_s or EVERY_S)
        slots = range(int(from_s // step_s), int(to_s // step_s) + 1)
        source = "avg(commits_per_s), {} FROM samples WHERE"
        if unit_s:
            source = "sum(commits_sum) / sum(commits_count), {} FROM rollups WHERE "
            source += f"step_s = {unit_s} AND"
        by_slot = f"wall_s >= ? AND wall_s < ? GROUP BY CAST(wall_s / {step_s} AS INTEGER)"
        period = slots.start * step_s, slots.stop * step_s
        with self._open_transaction() as db:
            query = f"SELECT min(wall_s), {source.format(_FIGURES)} {by_slot}"
            found = {int(row[0] // step_s): row[1:] for row in db.execute(query, period)}
            # With max(), SQLite takes the other columns from the row that has the maximum.
            query = "SELECT wall_s, kind, key, max(lasted_s), data FROM events WHERE kind = ? AND "
            held = map(schema.row_to_event, db.execute(query + by_slot, (HistoryEventKind.PAUSE, *period)))
            query = "SELECT from_s AS wall_s, max(to_s - from_s) FROM spans WHERE customers = ? AND "
            stops = db.execute(query + by_slot, (CustomerVerdict.STOPPED, *period)).fetchall()
            pauses = _longest_pauses(held, stops, step_s)
            each_step = (_row_to_point(slot * step_s, found.get(slot)) for slot in slots)
            return HistorySeries(self.node, self.wall_s(), step_s, tuple(each_step), pauses)

    def read_latest_sample(self) -> RecorderStatus:
        """Return the last sample that was written, and complain if it is old."""
        query = f"SELECT {', '.join(schema.SAMPLE)} FROM samples ORDER BY id DESC LIMIT 1"
        with self._open_transaction() as db:
            sample: ClusterSample | None = next(map(schema.row_to_sample, db.execute(query)), None)
        wall_s = self.wall_s()
        is_stale = sample is not None and wall_s - sample.wall_s > STALE_S
        return RecorderStatus(self.node, wall_s, sample, NO_SAMPLES if is_stale else "")

    @contextmanager
    def _open_transaction(self) -> Iterator[sqlite3.Connection]:
        """Open the file for one transaction, so that a replaced file is never read again."""
        try:
            with closing(self._connect()) as db:
                # One damaged byte must not make a whole answer fail.
                db.text_factory = lambda text: text.decode(errors="replace")
                db.execute("BEGIN")
                yield db
        except (sqlite3.Error, OSError, ValueError, TypeError) as wrong:
            raise RecordUnavailable(f"{self.node} can't read {self._path}: {wrong}") from wrong

    def _connect(self) -> sqlite3.Connection:
        if self._path.exists():
            db = sqlite3.connect(f"{self._path.absolute().as_uri()}?mode=ro", timeout=2.0, uri=True)
            try:
                (version,) = db.execute("PRAGMA user_version").fetchone()
                if version > schema.VERSION:
                    raise ValueError(f"a newer release wrote it, in format {version}")
            except sqlite3.Error, ValueError:
                db.close()
                raise
            if version:
                return db
            db.close()
        empty = sqlite3.connect(":memory:")
        empty.executescript(schema.TABLES)
        return empty


class _Paginator:
    """Reads the next page of several tables.  `after` has the last row's id in each of them."""

    def __init__(self, db: sqlite3.Connection, after: str, tables: int) -> None:
        if after and not re.fullmatch(r"\.".join([r"-?[0-9]{1,18}"] * tables), after):
            raise RequestWrong(f"after must come from the previous answer, found {after[:40]!r}")
        self._db, self._has_more = db, False
        self._before = [int(each) for each in after.split(".")] if after else [-1] * tables
        self._reached: list[int] = []

    def fetch_rows(self, table: str, columns: Sequence[str], where: str, *values: float) -> list[Row]:
        """Return the next rows in the order of their first column, which is a time."""
        last = self._before[len(self._reached)]
        # The plus keeps SQLite from scanning the whole table in the order of the ids.
        ids = f"SELECT rowid FROM {table} WHERE {where} AND +rowid > ? ORDER BY +rowid LIMIT ?"
        query = f"SELECT rowid, {', '.join(columns)} FROM {table} WHERE rowid IN ({ids}) ORDER BY 1"
        rows = self._db.execute(query, (*values, last, PAGE_ROWS)).fetchall()
        self._has_more |= len(rows) == PAGE_ROWS
        self._reached.append(rows[-1][0] if rows else last)
        return sorted((row[1:] for row in rows), key=lambda row: row[0])

    @property
    def next_cursor(self) -> str:
        return ".".join(map(str, self._reached)) if self._has_more else ""


def _read_clock_offsets(pages: _Paginator, from_s: float, to_s: float) -> tuple[RecordedClockOffset, ...]:
    since_s = from_s - _OFFSETS_BEFORE_S
    rows = pages.fetch_rows("offsets", schema.OFFSET, "wall_s BETWEEN ? AND ?", since_s, to_s)
    return tuple(RecordedClockOffset(*each) for each in rows)


def _row_to_span(row: Row) -> VerdictSpan:
    return VerdictSpan(row[0], row[1], CustomerVerdict.parse(row[2]))


def _longest_pauses(
    held: Iterable[HistoryEvent], stops: Sequence[tuple[float, float]], step_s: int
) -> tuple[HistoryEvent, ...]:
    """Return each step's longest pause: a hold at a proxy, or a time without writes.

    After a power loss, the proxy holds clients only once it knows of it.  So the hold alone would
    show a fraction of the pause.
    """
    stops = [(at_s, round(for_s, 3)) for at_s, for_s in stops]
    found = [HistoryEvent(at_s, HistoryEventKind.PAUSE, "writes stopped", lasted_s=for_s) for at_s, for_s in stops]
    found += [
        each
        for each in held
        if not any(at_s <= each.wall_s <= at_s + for_s and (each.lasted_s or 0) <= for_s for at_s, for_s in stops)
    ]
    found.sort(key=lambda each: each.lasted_s or 0)
    longest = {each.wall_s // step_s: each for each in found}
    return tuple(longest[slot] for slot in sorted(longest))


def _row_to_point(wall_s: float, row: Row | None) -> SeriesPoint:
    if row is None:
        return SeriesPoint(wall_s)
    commits, connections, used, size, lag, succeeded, failed, requests, failed_requests = row[:9]
    p50_s, p99_s = latency_quantile_s(row[9:], 0.5), latency_quantile_s(row[9:], 0.99)
    counted = succeeded, failed, requests, failed_requests
    return SeriesPoint(wall_s, commits, connections, used, size, lag, p50_s, p99_s, *counted)
