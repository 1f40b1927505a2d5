"""Puts fetched segments into a running, detached standby's pg_wal, and watches its replay.

PostgreSQL promotes without an error at a missing or partial file, and pg_last_wal_receive_lsn()
ignores files.  So only the replay position proves anything.
"""

import os
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.errors import PostgresError, ServerRefusedConnection, ServerSilent
from flightmode.model.backups.backup_archive import WalSegment, expected_segments, segment_in_history
from flightmode.model.backups.witness_wal import FetchedWal, StandbyWal
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name, render_history_file
from flightmode.path_exists import path_exists
from flightmode.polling import Poll
from flightmode.postgres.datadir import controldata, timeline_history
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.system import build_program_argv, durable_file_operations, postmaster
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process import durable_write

_STALL_S: Final = 60.0
"""How long replay may stand still although it has WAL.  A reader can hold it up for 30 s."""
_DRY_S: Final = 0.5
"""How long replay must find no WAL, at five tries.  One try fails whenever the receiver has just left."""
_REFUSED_S: Final = 5.0
"""How long replay may find no WAL although the files are there."""
_CONSISTENT_S: Final = 900.0
_POLL_S: Final = 0.05
_ANSWER_S: Final = 10.0
_PIECE: Final = 1 << 20
_LOOK: Final = """
SELECT pg_is_in_recovery() AND current_setting('primary_conninfo') = ''
    AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver'),
  pg_last_wal_replay_lsn()::text,
  EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'startup' AND wait_event = 'RecoveryRetrieveRetryInterval'),
  (SELECT system_identifier::text FROM pg_control_system()),
  pg_size_bytes(current_setting('wal_segment_size'))::bigint,
  extract(epoch FROM pg_last_xact_replay_timestamp())::float8
"""


@dataclass(frozen=True, slots=True)
class _ReplayState:
    position: Lsn
    is_starved: bool
    system_identifier: str
    segment_bytes: int
    last_commit_wall_s: float | None


async def await_replay(config: PostgresConfig, until: Lsn | None = None) -> StandbyWal:
    """Wait until replay has reached `until`, or has stopped.  The caller checks where it is.

    Raises PostgresError if the server is no detached standby, or does not answer.
    """
    await _await_start(config)
    seen, moved_s = await _read_replay_state(config), time.monotonic()
    dry_s = _DRY_S if until is None else _REFUSED_S
    async for _ in Poll(float("inf"), _POLL_S):
        before, seen, now_s = seen, await _read_replay_state(config), time.monotonic()
        if seen.position != before.position:
            moved_s = now_s
        is_dry = before.is_starved and seen.is_starved
        if (until is not None and seen.position >= until) or now_s - moved_s >= (dry_s if is_dry else _STALL_S):
            break
    return await run_in_thread(_describe_wal, config.data_dir, seen)


async def _await_start(config: PostgresConfig) -> None:
    """A restored backup refuses logins until it has replayed the WAL that was written during it."""
    async for _ in Poll(_CONSISTENT_S, _POLL_S):
        try:
            await _read_replay_state(config)
            return
        except ServerRefusedConnection:
            is_restored = await run_in_thread(lambda: any(config.data_dir.glob("backup_label*")))
            if not is_restored or not await run_in_thread(postmaster.is_running, config):
                raise


async def _read_replay_state(config: PostgresConfig) -> _ReplayState:
    async for _ in Poll(_STALL_S, _POLL_S):
        try:
            async with local_connection(config, patience_s=_REFUSED_S) as connection:
                ((is_detached, position, *others),) = await fetch_rows(connection, _LOOK, within_s=_ANSWER_S)
        except ServerSilent:
            continue
        if not is_detached:
            raise PostgresError("PostgreSQL is not a detached standby, so no WAL is added")
        return _ReplayState(Lsn.parse(position), *others)
    raise ServerSilent(f"PostgreSQL has not answered for {_STALL_S:.0f} s")


async def read_segment_bytes(config: PostgresConfig) -> int:
    """Return the size of a WAL segment.  The server need not run."""
    control = controldata.parse_fields(await run_as_postgres(config, build_program_argv.controldata_argv(config)))
    return int(control["Bytes per WAL segment"])


def _describe_wal(data_dir: Path, seen: _ReplayState) -> StandbyWal:
    timelines = timeline_history.read_standby_timelines(data_dir, seen.position, seen.segment_bytes)
    own, newest = (timeline_history.read_history(data_dir, each) for each in timelines)
    if own is None or newest is None:
        raise PostgresError(f"pg_wal does not show the timeline of {seen.position}")
    return StandbyWal(seen.system_identifier, own, seen.position, newest, seen.last_commit_wall_s)


def find_differing_segment(
    config: PostgresConfig, standby: StandbyWal, place: Path, log: FetchedWal, history: TimelineHistory
) -> str | None:
    """Return the first segment in `place` whose bytes before the standby's end are not the standby's."""
    size = log.segment_bytes
    for segment in expected_segments(history, log.begin // size, (standby.end - 1) // size + 1, size):
        own = _wal_dir(config) / segment_in_history(standby.history, segment.number, size).file_name(size)
        fetched = place / segment.file_name(size)
        if not _has_same_wal(own, fetched, min(size, standby.end - segment.start_lsn(size)), size):
            return fetched.name
    return None


def _has_same_wal(own: Path, fetched: Path, length: int, size: int) -> bool:
    """Compare `length` bytes, except the zeros at the end of a whole segment.

    After a switch record the replay position is the segment's end.  But the standby may never have
    received the zeros up to there, and has a recycled file's bytes instead.
    """
    has_differed = False
    with own.open("rb") as ours, fetched.open("rb") as theirs:
        for at in range(0, length, _PIECE):
            count = min(_PIECE, length - at)
            mine, other = ours.read(count), theirs.read(count)
            wal = other.rstrip(b"\0") if length == size else other
            if not mine.startswith(wal) or (wal and has_differed):
                return False
            has_differed = has_differed or mine != other
    return True


def install_histories(config: PostgresConfig, history: TimelineHistory, until: Lsn) -> None:
    """Write the history files that lead to `until`, and placeholders for skipped numbers.

    The newest comes first.  PostgreSQL tries consecutive numbers, so it finds all of them at once.
    """
    last = next((each.timeline for each in history.ancestors if until <= each.end), history.timeline)
    for timeline in range(last, 1, -1):
        if timeline not in history.timelines:
            timeline_history.add_placeholders(config, (timeline,))
        elif timeline_history.read_history(config.data_dir, timeline) is None:
            text = render_history_file(history.truncate_at(timeline))
            durable_file_operations.write_durably(config, _wal_dir(config) / history_file_name(timeline), text)
    durable_file_operations.sync_directory(_wal_dir(config))


def install_segment(config: PostgresConfig, place: Path, segment: WalSegment, size: int, end: Lsn) -> None:
    """Flush a whole segment whose WAL ends at `end` or later, and rename it into pg_wal.

    Its bytes before the standby's end MUST equal the standby's.  After `end` the standby's own bytes
    stay, as they do under a WAL receiver.  So no WAL is lost even if replay had not reached it.
    """
    fetched, own = (directory / segment.file_name(size) for directory in (place, _wal_dir(config)))
    if fetched.stat().st_size != size:
        raise PostgresError(f"{fetched.name} is not a whole segment")
    with fetched.open("r+b") as file:
        if end < segment.end_lsn(size) and path_exists(own):
            with own.open("rb") as kept:
                kept.seek(file.seek(end - segment.start_lsn(size)))
                while piece := kept.read(_PIECE):
                    file.write(piece)
        file.flush()
        os.fchmod(file.fileno(), 0o600)
        durable_file_operations.chown_to_postgres(config, fetched)
    durable_write.rename(fetched, own)


def _wal_dir(config: PostgresConfig) -> Path:
    return config.data_dir / "pg_wal"
