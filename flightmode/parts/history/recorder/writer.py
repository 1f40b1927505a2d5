"""Writes the record.  Every call blocks, and only one thread may call at a time."""

import os
import shutil
import sqlite3
from contextlib import closing, suppress
from dataclasses import astuple, dataclass, field
from pathlib import Path
from typing import Final

from flightmode.errors import RecordUnwritable
from flightmode.model.monitoring.history_record import (
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    RecordedClockOffset,
    TrafficCount,
    VerdictSpan,
)
from flightmode.parts.history.recorder import retention, schema
from flightmode.parts.history.recorder.schema import DAY_S, GAUGES, SUMS

MOST_BYTES: Final = 200_000_000
"""For the file, its WAL, and a damaged file that was set aside."""
_FILE_SHARE: Final = 0.9
"""SQLite refuses to grow the file beyond this part of the limit."""
_USED_SHARE: Final = 0.8
_WAL_SHARE: Final = 0.04
_PAGE_BYTES: Final = 4096
_LEFT_FREE_BYTES: Final = 64_000_000
"""The last free space of the disk is for etcd and PostgreSQL."""
_EXPIRE_S: Final = 3600.0
_DAMAGE: Final = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_RESCUED: Final = ("days", "spans", "events", "offsets", "rollups", "counts", "samples")

_ROLLUP: Final = (
    schema.insert_statement("rollups", ("step_s", "wall_s", "commits_sum", "commits_count", *GAUGES, *SUMS))
    + " ON CONFLICT DO UPDATE SET "
    + ", ".join(
        [f"{n} = {n} + excluded.{n}" for n in ("commits_sum", "commits_count", *SUMS)]
        + [f"{n} = max(ifnull({n}, excluded.{n}), ifnull(excluded.{n}, {n}))" for n in GAUGES]
    )
)
_EVENT: Final = (
    schema.insert_statement("events", ("wall_s", "kind", "key", "lasted_s", "data")) + " ON CONFLICT DO NOTHING"
)


@dataclass(slots=True)
class RecordBatch:
    """What one transaction adds."""

    samples: list[ClusterSample] = field(default_factory=list)
    events: list[HistoryEvent] = field(default_factory=list)
    """One whose key the record has already is left out."""
    spans: list[VerdictSpan] = field(default_factory=list)
    """One that continues the last span is joined to it."""
    counts: list[TrafficCount] = field(default_factory=list)
    offsets: list[RecordedClockOffset] = field(default_factory=list)


class _DamagedFileError(sqlite3.DatabaseError):
    sqlite_errorcode = sqlite3.SQLITE_CORRUPT


class RecordWriter:
    """Opens the file at the first write, and again after each failure."""

    def __init__(self, path: Path, most_bytes: int = MOST_BYTES) -> None:
        self._path, self._most_bytes = path, most_bytes
        self._aside = path.with_name(f"{path.name}.damaged")
        self._db: sqlite3.Connection | None = None
        self._expired_s = self._checked_s = float("-inf")

    def write(self, batch: RecordBatch, wall_s: float) -> None:
        """Add the batch durably, or nothing of it.  Raises RecordUnwritable.

        A damaged file is set aside, and a new one gets what can still be read from it.
        """
        try:
            try:
                self._write_batch(batch, wall_s)
            except sqlite3.DatabaseError as wrong:
                if getattr(wrong, "sqlite_errorcode", 0) & 0xFF not in _DAMAGE:
                    raise
                self._replace_damaged_file(wall_s)
                self._write_batch(batch, wall_s)
        except (sqlite3.Error, OSError) as wrong:
            self.close()
            raise RecordUnwritable(f"can't write {self._path}: {wrong}") from wrong

    def close(self) -> None:
        """Close the file.  May be repeated."""
        db, self._db = self._db, None
        if db is not None:
            db.close()

    def _write_batch(self, batch: RecordBatch, wall_s: float) -> None:
        if not self._path.exists():
            self.close()
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        if self._spare_disk_bytes() < 0:
            raise OSError("the disk is almost full")
        db = self._db = self._db or self._open_database()
        if abs(wall_s - self._checked_s) >= DAY_S:
            if db.execute("PRAGMA quick_check(1)").fetchone() != ("ok",):
                raise _DamagedFileError("the file is damaged")
            self._checked_s = wall_s
        self._enforce_size_limit(db, wall_s)
        with db:
            _insert_batch(db, batch)

    def _spare_disk_bytes(self) -> int:
        return shutil.disk_usage(self._path.parent).free - _LEFT_FREE_BYTES

    def _open_database(self) -> sqlite3.Connection:
        # SQLite gives its WAL the mode of the file.
        os.close(os.open(self._path, os.O_CREAT | os.O_RDWR, 0o600))
        self._path.chmod(0o600)
        db = sqlite3.connect(self._path, timeout=1.0, check_same_thread=False)
        try:
            (version,) = db.execute("PRAGMA user_version").fetchone()
            if version > schema.VERSION:
                raise sqlite3.NotSupportedError(f"a newer release wrote it, in format {version}")
            wal_bytes = int(self._most_bytes * _WAL_SHARE / 2)
            db.executescript(
                f"""PRAGMA page_size = {_PAGE_BYTES}; PRAGMA journal_mode = WAL;
                PRAGMA synchronous = FULL; PRAGMA cache_size = -512; PRAGMA secure_delete = OFF;
                PRAGMA max_page_count = {int(self._most_bytes * _FILE_SHARE / _PAGE_BYTES)};
                PRAGMA wal_autocheckpoint = {wal_bytes // _PAGE_BYTES};
                PRAGMA journal_size_limit = {wal_bytes};
                BEGIN; {schema.TABLES} COMMIT;"""
            )
        except sqlite3.Error:
            db.close()
            raise
        return db

    def _enforce_size_limit(self, db: sqlite3.Connection, wall_s: float) -> None:
        if _file_bytes(self._path_with_suffix("-wal")) > self._most_bytes * _WAL_SHARE:
            (is_busy, _, _) = db.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
            if is_busy:
                raise OSError("another program keeps a transaction open in it")
        if abs(wall_s - self._expired_s) >= _EXPIRE_S:
            with db:
                retention.delete_expired_rows(db, wall_s)
            self._expired_s = wall_s
        with db:
            retention.shrink_to_size(db, int(self._most_bytes * _USED_SHARE))
        if _file_bytes(self._aside) + _file_bytes(self._path) > self._most_bytes * _FILE_SHARE:
            self._aside.unlink(missing_ok=True)

    def _replace_damaged_file(self, wall_s: float) -> None:
        self.close()
        self._path.replace(self._aside)
        for suffix in ("-wal", "-shm"):
            self._path_with_suffix(suffix).unlink(missing_ok=True)
        # Both files exist for a while.  Together they must fit the limit, and the disk.
        room_bytes = self._most_bytes * _FILE_SHARE - _file_bytes(self._aside)
        room_bytes = min(room_bytes, self._spare_disk_bytes() / 2)
        uri = f"{self._aside.absolute().as_uri()}?immutable=1"
        with closing(self._open_database()) as new, closing(sqlite3.connect(uri, uri=True)) as old:
            new.execute(f"PRAGMA max_page_count = {max(int(room_bytes / _PAGE_BYTES), 1)}")
            for table in _RESCUED:
                _salvage_table(old, new, table)
        db = self._db = self._open_database()
        text = "the record was damaged: a new one has what could still be read"
        with db:
            _insert_batch(db, RecordBatch(events=[HistoryEvent(wall_s, HistoryEventKind.RECORD, text, code="damaged")]))

    def _path_with_suffix(self, suffix: str) -> Path:
        return self._path.with_name(self._path.name + suffix)


def _salvage_table(old: sqlite3.Connection, db: sqlite3.Connection, table: str) -> None:
    """Copy a table from both ends, the newest rows first, up to the damage or a full file."""
    columns = tuple(row[1] for row in db.execute(f"PRAGMA table_info({table})"))
    into = schema.insert_statement(table, columns) + " ON CONFLICT DO NOTHING"
    for order in ("DESC", "ASC"):
        with suppress(sqlite3.DatabaseError):
            rows = old.execute(f"SELECT {', '.join(columns)} FROM {table} ORDER BY 1 {order}")
            # Small transactions keep the WAL small.
            while some := rows.fetchmany(100):
                with db:
                    db.executemany(into, some)
            return


def _file_bytes(path: Path) -> int:
    return path.stat().st_size if path.exists() else 0


def _insert_batch(db: sqlite3.Connection, batch: RecordBatch) -> None:
    rows = [schema.sample_to_row(each) for each in batch.samples]
    db.executemany(schema.insert_statement("samples", schema.SAMPLE), rows)
    for step_s in schema.ROLLUP_STEPS_S:
        rollups = (
            (step_s, wall_s // step_s * step_s, commits or 0.0, commits is not None, *figures)
            for wall_s, _, _, _, _, commits, *figures in rows
        )
        db.executemany(_ROLLUP, rollups)
    db.executemany(_EVENT, map(schema.event_to_row, batch.events))
    db.executemany(schema.insert_statement("counts", schema.COUNT), map(astuple, batch.counts))
    db.executemany(schema.insert_statement("offsets", schema.OFFSET), map(astuple, batch.offsets))
    for span in batch.spans:
        _insert_or_extend_span(db, span)


def _insert_or_extend_span(db: sqlite3.Connection, span: VerdictSpan) -> None:
    joined = db.execute(
        "UPDATE spans SET to_s = ? WHERE id = (SELECT max(id) FROM spans) AND to_s = ? AND customers = ?",
        (span.to_s, span.from_s, span.customers),
    )
    if not joined.rowcount:
        db.execute(schema.insert_statement("spans", ("from_s", "to_s", "customers")), astuple(span))
    name = f"{span.customers}_s"
    for day_s in range(int(span.from_s // DAY_S * DAY_S), int(span.to_s) + 1, DAY_S):
        seconds = min(span.to_s, day_s + DAY_S) - max(span.from_s, day_s)
        if seconds > 0:
            more = f" ON CONFLICT DO UPDATE SET {name} = {name} + excluded.{name}"
            db.execute(schema.insert_statement("days", ("from_s", name)) + more, (day_s, seconds))
