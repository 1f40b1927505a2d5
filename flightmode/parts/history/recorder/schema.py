"""The tables of the record, and the conversions between their rows and the model's values."""

import json
from dataclasses import fields
from typing import Any, Final

from flightmode.model.monitoring.history_feed_messages import OWN_KEY
from flightmode.model.monitoring.history_record import (
    LATENCY_BOUNDS_S,
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    RecordedClockOffset,
    TrafficCount,
    VerdictDay,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict

VERSION: Final = 1
"""The file's `user_version`.  A new table, or a column with a default, does not raise it."""
DAY_S: Final = 86400
ROLLUP_STEPS_S: Final = (120, 3600)
LONG_LIVED: Final = ", ".join(
    f"'{each}'"
    for each in (HistoryEventKind.TERM, HistoryEventKind.PAUSE, HistoryEventKind.DRILL, HistoryEventKind.DRILL_ENDED)
)
"""The kinds of event that are kept as long as the spans, as a list in SQL."""

BUCKETS: Final = tuple(f"latency_{at}" for at in range(len(LATENCY_BOUNDS_S) + 1))
GAUGES: Final = ("connections", "disk_used_bytes", "disk_bytes", "lag_bytes")
"""A roll-up has the highest value of each of these."""
SUMS: Final = ("succeeded", "failed", "requests", "failed_requests", *BUCKETS)
SAMPLE: Final = ("wall_s", "customers", "leader", "term", "mode", "commits_per_s", *GAUGES, *SUMS)
COUNT: Final = tuple(each.name for each in fields(TrafficCount))
OFFSET: Final = tuple(each.name for each in fields(RecordedClockOffset))
DAY: Final = tuple(each.name for each in fields(VerdictDay))

_FIGURES: Final = ", ".join(f"{name} INTEGER" for name in (*GAUGES, *SUMS))
TABLES: Final = f"""
CREATE TABLE IF NOT EXISTS samples (
    id INTEGER PRIMARY KEY, wall_s REAL NOT NULL, customers TEXT, leader TEXT, term INTEGER,
    mode TEXT, commits_per_s REAL, {_FIGURES});
CREATE INDEX IF NOT EXISTS samples_by_time ON samples (wall_s);
CREATE TABLE IF NOT EXISTS rollups (
    step_s INTEGER, wall_s INTEGER, commits_sum REAL, commits_count INTEGER, {_FIGURES},
    PRIMARY KEY (step_s, wall_s)) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS events (
    id INTEGER PRIMARY KEY, wall_s REAL NOT NULL, kind TEXT NOT NULL, key TEXT UNIQUE,
    lasted_s REAL NOT NULL, data TEXT NOT NULL);
CREATE INDEX IF NOT EXISTS events_by_time ON events (wall_s);
CREATE INDEX IF NOT EXISTS events_by_kind ON events (kind, wall_s, lasted_s);
CREATE TABLE IF NOT EXISTS counts (
    id INTEGER PRIMARY KEY, from_s REAL, to_s REAL, source TEXT, machine TEXT, process TEXT,
    succeeded INTEGER, failed INTEGER, succeeded_before INTEGER, failed_before INTEGER);
CREATE INDEX IF NOT EXISTS counts_by_time ON counts (to_s);
CREATE TABLE IF NOT EXISTS offsets (
    id INTEGER PRIMARY KEY, wall_s REAL, node TEXT, ahead_s REAL, error_s REAL);
CREATE TABLE IF NOT EXISTS spans (id INTEGER PRIMARY KEY, from_s REAL, to_s REAL, customers TEXT);
CREATE TABLE IF NOT EXISTS days (
    from_s INTEGER PRIMARY KEY, {", ".join(f"{name} REAL DEFAULT 0" for name in DAY[1:])});
PRAGMA user_version = {VERSION};
"""

_IN_DATA: Final = {each.name: each.default for each in fields(HistoryEvent)[2:] if each.name not in ("key", "lasted_s")}
_LONGEST_TEXT: Final = 400
_MOST_ACTIONS: Final = 8


def insert_statement(table: str, columns: tuple[str, ...]) -> str:
    """Return the statement that adds one row."""
    return f"INSERT INTO {table} ({', '.join(columns)}) VALUES ({', '.join('?' * len(columns))})"


def sample_to_row(sample: ClusterSample) -> tuple[Any, ...]:
    """Return the values of `SAMPLE`."""
    latency = (*sample.latency, *(0,) * len(BUCKETS))[: len(BUCKETS)]
    return (*(getattr(sample, name) for name in SAMPLE[: -len(BUCKETS)]), *latency)


def row_to_sample(row: tuple[Any, ...]) -> ClusterSample:
    """The opposite of `sample_to_row`."""
    named = dict(zip(SAMPLE[: -len(BUCKETS)], row, strict=False))
    latency = row[-len(BUCKETS) :]
    named["customers"] = CustomerVerdict.parse(named["customers"])
    return ClusterSample(**named, latency=latency if any(latency) else ())


def event_to_row(event: HistoryEvent) -> tuple[float, str, str | None, float, str]:
    """Return `wall_s`, `kind`, `key`, `lasted_s` and `data`, with long texts cut."""
    values = ((name, getattr(event, name)) for name in _IN_DATA)
    data = {name: _truncate_value(value) for name, value in values if value != _IN_DATA[name]}
    text = json.dumps(data, separators=(",", ":"))
    return event.wall_s, event.kind, event.key[:_LONGEST_TEXT] or None, event.lasted_s, text


def _truncate_value(value: object) -> object:
    if isinstance(value, tuple):
        return [_truncate_value(each) for each in value[:_MOST_ACTIONS]]
    if isinstance(value, str):
        # JSON can carry half of a surrogate pair, which no answer could encode.
        return value[:_LONGEST_TEXT].encode(errors="replace").decode()
    return value


def row_to_event(row: tuple[Any, ...]) -> HistoryEvent:
    """The opposite of `event_to_row`.  It ignores the fields of a newer release.

    SQLite does not notice damage inside a value.  Such a row must not hide all the others.
    """
    wall_s, kind, key, lasted_s, text = row
    try:
        data = {name: value for name, value in json.loads(text).items() if name in _IN_DATA}
    except ValueError:
        return HistoryEvent(wall_s, HistoryEventKind.RECORD, "an event of this moment is damaged", code="damaged")
    data["did"] = tuple(data.get("did", ()))
    key = "" if key is None or key.startswith(OWN_KEY) else key
    return HistoryEvent(wall_s, kind, key=key, lasted_s=lasted_s, **data)
