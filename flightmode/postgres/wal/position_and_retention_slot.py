"""Reads the WAL position of the local server, and keeps WAL in a slot until it is archived."""

import asyncio
import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import PostgresError
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name
from flightmode.postgres.datadir import timeline_history as history
from flightmode.postgres.datadir.system_identifier import read_system_identifier
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.queries import ADVANCE_SLOT, CREATE_SLOT, DROP_SLOT, RECOVERS

HOLD: Final = "archive_hold"
"""The slot that keeps WAL until it is archived.  Its name must not look like a node's slot."""

_ANSWER_S: Final = 10.0
_LOOK: Final = """
SELECT (SELECT system_identifier::text FROM pg_control_system()),
  pg_current_wal_flush_lsn()::text,
  ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int,
  pg_size_bytes(current_setting('wal_segment_size'))::bigint,
  CASE WHEN pg_snapshot_xmin(now) = pg_snapshot_xmax(now) THEN pg_snapshot_xmax(now)::text END,
  (SELECT timeline_id FROM pg_control_checkpoint()),
  extract(epoch FROM current_setting('checkpoint_timeout')::interval)::float8,
  extract(epoch FROM pg_postmaster_start_time())::float8
FROM pg_current_snapshot() AS now
"""
_BACKUP_WAITS: Final = """
SELECT 1 FROM pg_stat_activity
WHERE starts_with(application_name, 'pgBackRest')
  AND wait_event IN ('CheckpointStart', 'CheckpointDone')
"""
_REPLAYED: Final = """
SELECT CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()::text END,
  pg_size_bytes(current_setting('wal_segment_size'))::bigint
"""
_MARK: Final = "SELECT pg_logical_emit_message(true, 'flightmode', 'restore')"
_SWITCH: Final = "SELECT pg_walfile_name(pg_switch_wal())"
_HELD: Final = "SELECT restart_lsn::text, wal_status FROM pg_replication_slots WHERE slot_name = %s"


@dataclass(frozen=True, slots=True)
class WalWritePosition:
    """How far a primary has written WAL."""

    system_identifier: str
    position: Lsn
    history: TimelineHistory
    segment_bytes: int
    settled: str | None = None
    """If two looks give the same value, no commit lies between them.  None says nothing."""
    checkpoint_s: float | None = None
    """The longest duration of a spread checkpoint.  None: the server was just promoted and needs an
    immediate checkpoint, because its control file still names the old timeline."""
    since_wall_s: float | None = None
    """Since when this server has run on this timeline without a break."""
    resumed: frozenset[int] = frozenset()
    """The timelines from whose end the same primary went on after a boot."""


@dataclass(frozen=True, slots=True)
class WalReplayPosition:
    """How far a standby has replayed WAL."""

    position: Lsn
    segment_bytes: int


class LocalWal:
    """WAL operations on the local server.  Every call can raise PostgresError."""

    def __init__(self, config: PostgresConfig, slot: str = HOLD) -> None:
        """`slot` is the slot that keeps the WAL.

        Each archive has its own position, so its own slot.
        """
        self._config, self._slot = config, slot

    @property
    def wal(self) -> Path:
        """The pg_wal directory."""
        return self._config.data_dir / "pg_wal"

    def read_system_identifier(self) -> str | None:
        """Return that of the data.  None if its pg_control is missing or damaged."""
        return read_system_identifier(self._config.data_dir)

    async def checksum(self, name: str) -> str | None:
        """Return the SHA-1 of a segment in pg_wal, or None if it is not there."""
        return await asyncio.to_thread(_file_sha1, self.wal / name)

    async def read_wal_position(self) -> WalWritePosition | None:
        """Return the primary's WAL position, or None on a standby."""
        async with local_connection(self._config) as link:
            if (await fetch_rows(link, RECOVERS, within_s=_ANSWER_S))[0][0]:
                return None
            (row,) = await fetch_rows(link, _LOOK, within_s=_ANSWER_S)
        system, position, timeline, size, settled, controlled, checkpoint_s, started_s = row
        known = history.read_history(self._config.data_dir, timeline)
        if known is None:
            raise PostgresError(f"the history of timeline {timeline} is missing")
        checkpoint_s = checkpoint_s if controlled == timeline else None
        # A promotion writes this file.  A restore has written it before the server's start.
        promoted_s = (self.wal / history_file_name(timeline)).stat().st_mtime if timeline > 1 else 0.0
        since_s = max(started_s, promoted_s)
        resumed = history.read_resumed(self._config.data_dir, timeline)
        return WalWritePosition(system, Lsn.parse(position), known, size, settled, checkpoint_s, since_s, resumed)

    async def read_replay_position(self) -> WalReplayPosition | None:
        """Return the replay position, or None on a primary or a standby that has just started."""
        async with local_connection(self._config) as link:
            ((position, size),) = await fetch_rows(link, _REPLAYED, within_s=_ANSWER_S)
        return None if position is None else WalReplayPosition(Lsn.parse(position), size)

    async def retain_wal(self, since: Lsn) -> None:
        """Keep all WAL from `since` on, even across a promotion.  Call it again to advance.

        `max_slot_wal_keep_size` is the limit.  Beyond it PostgreSQL invalidates the slot, and a new
        slot keeps the WAL that is left.
        """
        async with local_connection(self._config) as link:
            rows = await fetch_rows(link, _HELD, (self._slot,), within_s=_ANSWER_S)
            if rows and rows[0][1] == "lost":
                await fetch_rows(link, DROP_SLOT, (self._slot,), within_s=_ANSWER_S)
            if not rows or rows[0][1] == "lost":
                await fetch_rows(link, CREATE_SLOT, (self._slot,), within_s=_ANSWER_S)
                rows = await fetch_rows(link, _HELD, (self._slot,), within_s=_ANSWER_S)
            if rows[0][0] is not None and Lsn.parse(rows[0][0]) < since:
                await fetch_rows(link, ADVANCE_SLOT, (self._slot, str(since)), within_s=_ANSWER_S)

    async def release_wal(self) -> None:
        """Drop the slot, because backups are no longer configured."""
        async with local_connection(self._config) as link:
            if await fetch_rows(link, _HELD, (self._slot,), within_s=_ANSWER_S):
                await fetch_rows(link, DROP_SLOT, (self._slot,), within_s=_ANSWER_S)

    async def finish_segment(self) -> str:
        """Commit a marker and switch to a new segment.  Return the name of the finished one."""
        async with local_connection(self._config) as link:
            # A point-in-time restore ends at the first commit after its target, so write a commit.
            await fetch_rows(link, _MARK, within_s=_ANSWER_S)
            ((name,),) = await fetch_rows(link, _SWITCH, within_s=_ANSWER_S)
        return str(name)

    async def end_segment(self) -> None:
        """Switch to a new segment, so that the current one can be archived.

        Does nothing if it is empty.
        """
        async with local_connection(self._config) as link:
            await fetch_rows(link, _SWITCH, within_s=_ANSWER_S)

    async def is_backup_waiting(self) -> bool:
        """Whether a backup waits for its checkpoint."""
        async with local_connection(self._config) as link:
            return bool(await fetch_rows(link, _BACKUP_WAITS, within_s=_ANSWER_S))

    async def checkpoint(self) -> None:
        """Run a fast checkpoint.  It also makes a running spread checkpoint finish at once."""
        async with local_connection(self._config) as link:
            await fetch_rows(link, "CHECKPOINT", within_s=None)


def _file_sha1(path: Path) -> str | None:
    try:
        with path.open("rb") as file:
            return hashlib.file_digest(file, "sha1").hexdigest()
    except FileNotFoundError:
        return None
