"""Deletes what is too old, and what does not fit into the file."""

import sqlite3
from typing import Final

from flightmode.model.monitoring.history_record import KEPT_DAYS, UPTIME_KEPT_DAYS
from flightmode.parts.history.recorder.schema import DAY_S, LONG_LIVED

_MOST_SPANS: Final = 200_000
"""About 8 MB.  Only a verdict that flaps for weeks needs more.

The uptime is computed from the spans alone, so it then begins with the oldest one that is left.
"""
_SHARES: Final = {"events": 0.3, "counts": 0.25, "samples": 0.25, "offsets": 0.02}
"""The part of the file that each table keeps, whatever the others need."""
_BYTES: Final = {
    "events": "length(data) + 2 * ifnull(length(key), 0) + 90",
    "counts": "length(machine) + length(process) + 70",
    "samples": "110",
    "offsets": "40",
}
"""An estimate of one row's size, with its indexes."""


def delete_expired_rows(db: sqlite3.Connection, wall_s: float) -> None:
    """Delete the rows that are older than their table keeps them."""
    month_s, year_s = _cutoff_s(db, wall_s, KEPT_DAYS), _cutoff_s(db, wall_s, UPTIME_KEPT_DAYS)
    for table in ("samples", "rollups"):
        db.execute(f"DELETE FROM {table} WHERE wall_s < ?", (month_s,))
    db.execute("DELETE FROM counts WHERE to_s < ?", (month_s,))
    db.execute(f"DELETE FROM events WHERE wall_s < ? AND kind NOT IN ({LONG_LIVED})", (month_s,))
    for table in ("events", "offsets"):
        db.execute(f"DELETE FROM {table} WHERE wall_s < ?", (year_s,))
    db.execute("DELETE FROM days WHERE from_s < ?", (year_s - DAY_S,))
    newest = "(SELECT max(id) FROM spans)"
    db.execute(f"DELETE FROM spans WHERE to_s < ? OR id <= {newest} - ?", (year_s, _MOST_SPANS))


def _cutoff_s(db: sqlite3.Connection, wall_s: float, days: int) -> float:
    """Return the time before which rows expire.

    It counts only the days on which something was recorded.  So a clock that jumps ahead by a year
    costs one day.
    """
    query = "SELECT from_s FROM days ORDER BY from_s DESC LIMIT 1 OFFSET ?"
    found = db.execute(query, (days,)).fetchone()
    return float("-inf") if found is None else min(found[0], wall_s - days * DAY_S)


def used_bytes(db: sqlite3.Connection) -> int:
    """Return the size of the file without its free pages."""
    names = ("page_count", "freelist_count", "page_size")
    pages, free, size = (db.execute(f"PRAGMA {name}").fetchone()[0] for name in names)
    return int((pages - free) * size)


def shrink_to_size(db: sqlite3.Connection, to_bytes: int) -> None:
    """Delete the oldest rows of whatever is furthest above its share, until the rest fits.

    Among the events, the kind that takes the most room gives way.  So a flood only shortens its own
    history.
    """
    while used_bytes(db) > to_bytes:
        sizes = {table: _table_bytes(db, table) for table in _SHARES}
        table = max(sizes, key=lambda name: sizes[name] / _SHARES[name])
        if not sizes[table]:
            return
        where, values = "1", tuple[str, ...]()
        if table == "events":
            largest = f"SELECT kind FROM events GROUP BY kind ORDER BY sum({_BYTES[table]}) DESC"
            where, values = "kind = ?", db.execute(largest).fetchone()
        (rows,) = db.execute(f"SELECT count(*) FROM {table} WHERE {where}", values).fetchone()
        oldest = f"SELECT id FROM {table} WHERE {where} ORDER BY id LIMIT ?"
        db.execute(f"DELETE FROM {table} WHERE id IN ({oldest})", (*values, rows // 20 + 1))


def _table_bytes(db: sqlite3.Connection, table: str) -> float:
    return float(db.execute(f"SELECT total({_BYTES[table]}) FROM {table}").fetchone()[0])
