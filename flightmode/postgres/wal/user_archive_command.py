"""Tracks a user's own archive_command, and has it archive the segments that a failover skipped.

PostgreSQL writes `archive_status/NAME.ready` for each waiting segment, and `.done` once it is
archived.  A standby marks all received segments as done, so a new primary would never archive what
the old one left (walreceiver.c, XLogArchiveForceDone).
"""

import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.model.backups.backup_archive import expected_segments
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir import timeline_history as history
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.postgres.wal.position_and_retention_slot import LocalWal
from flightmode.postgres.wal.sync_standby_logical_slots import segment_number

SLOT: Final = "their_archive_hold"
"""The slot that keeps WAL for the user's archive.  Its name must not look like a node's slot."""
_MARK: Final = "flightmode.led"
"""A file in archive_status that names the node and the term that it led.  PostgreSQL ignores it.  A
rewind or a clone removes it, or replaces it with another node's."""
_ANSWER_S: Final = 10.0
_HAS_TARGET: Final = """(current_setting('archive_command') <> ''
    OR coalesce(current_setting('archive_library', true), '') <> '')"""
_LOOK: Final = f"""
SELECT current_setting('archive_mode') = 'on' AND {_HAS_TARGET},
  CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
    ELSE pg_current_wal_flush_lsn() END::text,
  CASE WHEN pg_is_in_recovery() THEN (SELECT timeline_id FROM pg_control_checkpoint())
    ELSE ('x' || substr(pg_walfile_name(pg_current_wal_insert_lsn()), 1, 8))::bit(32)::int END,
  pg_size_bytes(current_setting('wal_segment_size'))::bigint
"""
"""Only archive_mode = on needs help.  With `always`, every node archives everything."""
_ARCHIVES: Final = f"SELECT current_setting('archive_mode') <> 'off' AND {_HAS_TARGET}"
_ARCHIVER: Final = f"""
SELECT ({_ARCHIVES}) AND NOT pg_is_in_recovery(), last_failed_time > coalesce(last_archived_time, '-infinity')
FROM pg_stat_archiver
"""
_LATE_S: Final = 60.0
"""pg_stat_archiver misses a command that hangs, is killed or is not found.  Only the waiting files show those."""
_MANY_FILES: Final = 32


@dataclass(frozen=True, slots=True)
class WalPosition:
    """The local server's WAL position and history."""

    position: Lsn
    history: TimelineHistory
    segment_bytes: int


class UserArchive:
    """The user's archive on the local server.  Every call can raise PostgresError or OSError."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._holding = LocalWal(config, SLOT)
        self._holds = True

    async def read_position(self) -> WalPosition | None:
        """Return the server's WAL position, or None if the user has no archive that needs help."""
        async with local_connection(self._config) as link:
            ((active, position, timeline, size),) = await fetch_rows(link, _LOOK, within_s=_ANSWER_S)
        known = history.read_history(self._config.data_dir, timeline) if active else None
        return None if known is None else WalPosition(Lsn.parse(position or "0/0"), known, size)

    async def retain_wal(self, since: Lsn) -> None:
        """Keep the WAL from `since` on, which this node may have to archive."""
        self._holds = True
        await self._holding.retain_wal(since)

    async def release_wal(self) -> None:
        """Drop the slot.  May be repeated."""
        if self._holds:
            await self._holding.release_wal()
            self._holds = False

    async def record_leadership(self, term: int) -> None:
        """Record that this node leads in `term`,
        so its .ready files show what the archive lacks."""
        await run_in_thread(
            durable_file_operations.write_durably,
            self._config,
            self._archive_status_dir / _MARK,
            self._leader_mark_text(term),
        )

    async def has_led(self, term: int) -> bool:
        """Whether archive_status is still the one that this node had as the leader of `term`."""
        return await run_in_thread(self._has_leader_mark, term)

    def _has_leader_mark(self, term: int) -> bool:
        mark = self._archive_status_dir / _MARK
        return path_exists(mark) and mark.read_text() == self._leader_mark_text(term)

    def _leader_mark_text(self, term: int) -> str:
        return f"{self._config.name} led term {term}"

    async def oldest_unarchived_lsn(self, place: WalPosition) -> Lsn:
        """Return the start of the oldest segment that awaits archiving,
        or else of the current one."""
        return await run_in_thread(self._oldest_unarchived_lsn, place)

    def _oldest_unarchived_lsn(self, place: WalPosition) -> Lsn:
        size, now = place.segment_bytes, place.position // place.segment_bytes
        waiting = (_parse_segment_number(each.name, size) for each in self._archive_status_dir.glob("*.ready"))
        return Lsn(min([now, *(each for each in waiting if each is not None)]) * size)

    async def mark_for_rearchiving(self, place: WalPosition, since: Lsn) -> tuple[str, ...]:
        """Mark the segments from `since` up to the start of this timeline for archiving.

        Returns the names of those that are missing here.
        """
        size, before = place.segment_bytes, place.history.ancestors
        until = before[-1].end // size if before else 0
        names = [each.file_name(size) for each in expected_segments(place.history, since // size, until, size)]
        return await run_in_thread(self._mark_ready_to_archive, names)

    def _mark_ready_to_archive(self, names: Iterable[str]) -> tuple[str, ...]:
        lost = []
        for name in names:
            done, ready = (self._archive_status_dir / f"{name}.{state}" for state in ("done", "ready"))
            if path_exists(ready):
                continue
            if not path_exists(self._archive_status_dir.parent / name):
                lost.append(name)
            elif path_exists(done):
                done.rename(ready)
            else:
                durable_file_operations.write_durably(self._config, ready, "")
        durable_file_operations.sync_directory(self._archive_status_dir)
        return tuple(lost)

    @property
    def _archive_status_dir(self) -> Path:
        return self._config.data_dir / "pg_wal" / "archive_status"


async def has_user_archive(config: PostgresConfig) -> bool:
    """Whether the user has an archive of their own, in any mode.  Raises PostgresError."""
    async with local_connection(config) as link:
        return bool((await fetch_rows(link, _ARCHIVES, within_s=_ANSWER_S))[0][0])


async def find_archive_backlog(config: PostgresConfig) -> tuple[str, ...]:
    """Return the files that wait for the user's archive, if this primary's archiver fails or is far behind."""
    async with local_connection(config) as link:
        ((archives, is_failing),) = await fetch_rows(link, _ARCHIVER, within_s=_ANSWER_S)
    waiting = await run_in_thread(read_unarchived_files, config.data_dir) if archives else {}
    is_behind = len(waiting) > _MANY_FILES or any(age_s > _LATE_S for age_s in waiting.values())
    return tuple(waiting) if is_failing or is_behind else ()


def read_unarchived_files(data_dir: Path) -> dict[str, float]:
    """Return the WAL files that await archiving, each with the seconds that it has waited."""
    ages_s = dict[str, float]()
    for path in sorted((data_dir / "pg_wal" / "archive_status").glob("*.ready")):
        with suppress(FileNotFoundError):  # It has just been archived.
            ages_s[path.stem] = time.time() - path.stat().st_mtime
    return ages_s


def _parse_segment_number(name: str, size: int) -> int | None:
    """Return the segment number of a status file, or None if it is not about a segment."""
    segment = name.partition(".")[0]
    if len(segment) != 24 or name.count(".") != 1:
        return None
    return segment_number(segment, size)
