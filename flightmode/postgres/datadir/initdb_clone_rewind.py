"""Creates a data directory with initdb, by cloning a peer, or by rewinding to a peer's history.

Each can be repeated after an interruption at any point.  A clone is built beside the data directory
and renamed into place, and a rewind leaves a marker until it is done.  The directory that a clone
replaces is kept under another name, because it may hold WAL that no other node has (I10).  It is deleted
only if it is proven to hold none: at once if the clone needs its room, or else by `replaced_dirs.py`.
"""

import secrets
import shutil
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, LiteralString

import psycopg
import structlog

from flightmode.errors import (
    DataDirNotEmpty,
    NoRoomForCopy,
    PostgresCommandFailed,
    PostgresError,
    SourceNotReady,
)
from flightmode.errors.node_reports import StandbyWasAhead
from flightmode.model.postgres.old_data import CloneSource, OldDataFate, OldDataJudge, has_room_for_copy
from flightmode.model.wal.lsn import Lsn
from flightmode.path_exists import path_exists
from flightmode.polling import Poll
from flightmode.postgres.datadir import (
    controldata,
    old_data,
    preserve_wal_across_rewind,
    relocate_tablespaces,
    replaced_dirs,
    syncfs,
    timeline_history,
)
from flightmode.postgres.settings import MONITOR, REPLICATION, REWIND, SIGNAL, SUPERUSER, PostgresConfig, peer_conninfo
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch_rows
from flightmode.postgres.sql.login import connect
from flightmode.postgres.system import build_program_argv, durable_file_operations, postmaster
from flightmode.postgres.system.run_program import run_as_postgres
from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from flightmode.process.progress import require_progress
from flightmode.shell_template import sh

_log = structlog.get_logger("postgres.copying")

_SOURCE_READY_S = 30.0
_ANSWER_S = 5.0
# The size query stats every file.
_SIZE_S = 60.0
_POLL_S = 0.02


async def initdb(config: PostgresConfig) -> None:
    """Create a cluster at `data_dir`.  Raises DataInTheWay, PostgresCommandFailed."""
    if not await run_in_thread(durable_file_operations.is_empty, config.data_dir):
        text = f"{config.data_dir} is not empty, and was left as it is"
        raise DataDirNotEmpty(text, hint=sh(t"flightmode adoptable {config.data_dir}"))
    beside = _sibling_path(config, "initdb")
    password = config.socket_dir / "initdb.password"
    await run_in_thread(durable_file_operations.create_empty_directory, config, beside)
    await run_in_thread(durable_file_operations.write_durably, config, password, secrets.token_urlsafe(32))
    try:
        await run_as_postgres(config, build_program_argv.initdb_argv(config, beside, password))
    finally:
        await run_in_thread(durable_file_operations.remove, password)
    await run_in_thread(_write_default_wal_sizes, config, beside / "postgresql.conf")
    await run_in_thread(_replace_data_dir, config, beside)


def _write_default_wal_sizes(config: PostgresConfig, conf: Path) -> None:
    """Write PostgreSQL's usual WAL sizes into postgresql.conf, where the user can override them.

    initdb derives them from the segment size (write_config of initdb.c), and our segments are
    small.  With a quarter of max_wal_size, a busy server has four times as many checkpoints.
    """
    sizes = ("min_wal_size = 80MB", "max_wal_size = 1GB", "wal_buffers = 16MB")
    durable_file_operations.write_durably(config, conf, "\n".join([conf.read_text(), *sizes, ""]))


async def clone(config: PostgresConfig, member: str, judge: OldDataJudge | None = None) -> None:
    """Clone `member` into `data_dir`, ready to start as its standby.

    Raises DataInTheWay if `data_dir` is a mount point or a link, which the clone can't replace.
    """
    fixed = await run_in_thread(durable_file_operations.find_rename_obstacle, config.data_dir)
    if fixed is not None:
        raise DataDirNotEmpty(f"{config.data_dir} {fixed}", hint=sh(t"findmnt -T {config.data_dir}"))
    await run_in_thread(preserve_wal_across_rewind.remove_saved_segments, config.data_dir)
    beside = _sibling_path(config, "clone")
    await run_in_thread(durable_file_operations.create_empty_directory, config, beside)
    fate, suffix, source = OldDataFate.KEPT, "", None
    if judge is not None:
        source = await _identify_source(config, member)
        fate, suffix = await old_data.find_old_data_fate(config, judge, source.end)
    theirs = await _make_room_for_clone(config, member, fate)
    mapped = await run_in_thread(relocate_tablespaces.prepare_clone_dirs, config, theirs)
    # Recreate the slot: the old one may be invalidated, and then retains no WAL.
    await run_as_postgres(config, build_program_argv.slot_argv(config, member, "drop-slot"), quiet=True)
    await run_as_postgres(config, build_program_argv.slot_argv(config, member, "create-slot"))
    # Its child streams WAL even while the copy hangs.  After the last file, that child is all that works.
    last_file = beside / "global" / "pg_control"
    async with require_progress("pg_basebackup", PostgresCommandFailed, counts_children=last_file.exists):
        await run_as_postgres(config, build_program_argv.basebackup_argv(config, member, beside, mapped))
    await run_in_thread(durable_file_operations.write_durably, config, beside / SIGNAL, "")
    kept = await run_in_thread(_replace_data_dir, config, beside, suffix)
    if kept is not None and source is not None and fate is OldDataFate.OUTDATED:
        await run_in_thread(replaced_dirs.record_clone_source, config, kept, source)
    await run_in_thread(relocate_tablespaces.clean_up_clone_dirs, config.data_dir)


async def _identify_source(config: PostgresConfig, member: str) -> CloneSource:
    """Ask over a connection like the clone's own, so that no data is deleted for a source that refuses it."""
    async with connect_to_peer(config, member, REPLICATION, replication="true", client_encoding="UTF8") as source:
        ((system, timeline, position, _),) = await fetch_rows(source, "IDENTIFY_SYSTEM", within_s=_ANSWER_S)
    return CloneSource(system, int(timeline), Lsn.parse(position), time.time())


async def _make_room_for_clone(config: PostgresConfig, member: str, fate: OldDataFate) -> list[str]:
    """See that the disk has room for a clone, and return the source's tablespace directories.

    A clone that fills the disk would be retried endlessly, and would load the primary.
    Raises NoRoomForCopy.
    """
    try:
        found = await query_peer(config, member, queries.SPACES, _ANSWER_S, role=MONITOR)
        ((needed,),) = await query_peer(config, member, queries.SIZE, _SIZE_S, role=MONITOR)
    except SourceNotReady as error:
        # Clients may have used up the ordinary connections.  The clone itself needs none.
        _log.warning("could not check the disk space for a copy", why=str(error))
        return []
    disk = await run_in_thread(shutil.disk_usage, config.data_dir.parent)
    is_tight = fate is OldDataFate.OUTDATED and not has_room_for_copy(needed, disk.free, disk.total)
    if is_tight and needed <= disk.free + await run_in_thread(old_data.measure_old_data, config):
        await run_in_thread(old_data.delete_old_data, config, _sibling_path(config, "clone"))
    elif needed > disk.free:
        text = f"a copy of {member} needs {needed / 1e9:.1f} GB, but {disk.free / 1e9:.1f} GB are free"
        text += f" at {config.data_dir.parent}"
        if fate is OldDataFate.AHEAD:
            raise StandbyWasAhead(f"{config.data_dir} may have commits that {member} lacks, so it stays; {text}")
        if fate is OldDataFate.KEPT and await run_in_thread(config.data_dir.exists):
            text += f"; the old data stays, because {member} is not proven to have all its commits"
        raise NoRoomForCopy(text)
    return [str(place) for (place,) in found]


async def query_peer(
    config: PostgresConfig, member: str, query: LiteralString, within_s: float, *, role: str = REWIND
) -> list[tuple[Any, ...]]:
    """Run a query on another node's server.  Raises SourceNotReady."""
    async with connect_to_peer(config, member, role) as source:
        return await fetch_rows(source, query, within_s=within_s)


@asynccontextmanager
async def connect_to_peer(config: PostgresConfig, member: str, role: str, **more: str) -> AsyncIterator[Connection]:
    """Connect to another node's server, with the options in `more`.  Raises SourceNotReady."""
    where = peer_conninfo(config, member, role, dbname=SUPERUSER, **more)
    try:
        async with await connect(where) as source:
            yield source
    except (psycopg.OperationalError, PostgresError) as error:
        raise SourceNotReady(f"can't query {member}: {error}") from None


async def rewind(config: PostgresConfig, member: str) -> None:
    """Rewind the data directory to where it diverged from `member`,
    ready to start as its standby."""
    await _wait_for_source_timeline(config, member)
    # pg_rewind can't recover the directory if another process now has the pid in postmaster.pid.
    await run_in_thread(postmaster.remove_stale_pid_file, config)
    marker = durable_file_operations.unfinished_marker_path(config.data_dir)
    await run_in_thread(durable_file_operations.write_durably, config, marker, "rewind")
    await run_in_thread(preserve_wal_across_rewind.save_segments, config.data_dir)
    # After a crash, pg_rewind recovers in single-user mode, which can't run as a standby.
    await run_in_thread(durable_file_operations.remove, config.data_dir / SIGNAL)
    at_once = await run_in_thread(syncfs.can_use_syncfs, config)
    async with require_progress("pg_rewind", PostgresCommandFailed):
        await run_as_postgres(config, build_program_argv.rewind_argv(config, member, syncs=not at_once))
    if at_once:
        # The marker stays until this has succeeded, so a power loss before it leads to a clone.
        await syncfs.sync_filesystems(config)
    control = controldata.parse_fields(await run_as_postgres(config, build_program_argv.controldata_argv(config)))
    if control["Database cluster state"] == "shut down":
        # pg_rewind found nothing to undo, but its crash recovery has written into the middle of a
        # history that continues on the source.  This happens with an old image of the machine.
        raise PostgresCommandFailed(f"pg_rewind can't find where this node diverged from {member}")
    await run_in_thread(_restore_wal_after_rewind, config, member, control)
    await run_in_thread(durable_file_operations.write_durably, config, config.data_dir / SIGNAL, "")
    await run_in_thread(durable_file_operations.remove, marker)


def _restore_wal_after_rewind(config: PostgresConfig, member: str, control: dict[str, str]) -> None:
    """Put back the WAL that recovery needs.  Raises PostgresCommandFailed if some of it is gone.

    The server would wait for that WAL forever, and refuse all connections meanwhile.
    """
    timeline = int(control["Min recovery ending loc's timeline"])
    found = timeline_history.read_history(config.data_dir, timeline)
    if found is None:
        return
    size = int(control["Bytes per WAL segment"])
    count = preserve_wal_across_rewind.restore_saved_segments(config.data_dir, found, size)
    until = Lsn.parse(control["Minimum recovery ending location"])
    gap = preserve_wal_across_rewind.first_missing_segment(config.data_dir, found, until, size)
    if gap is not None:
        raise PostgresCommandFailed(f"{member} no longer has {gap}, which the rewound node needs")
    _log.info("rewound", timeline=timeline, segments_put_back=count)


async def _wait_for_source_timeline(config: PostgresConfig, member: str) -> None:
    """Wait until the source's control file shows its new timeline, which pg_rewind compares.

    A promoted server writes it at its next checkpoint.  `prepare` on the source requests one, and
    then restores our rights.  A rewind that began without them would fail, and cost a clone.
    """
    tries, lacks = Poll(_SOURCE_READY_S, _POLL_S, late_try=False), ""
    async with connect_to_peer(config, member, REWIND) as source:
        async for _ in tries:
            ((told, written),) = await fetch_rows(source, queries.TIMELINES, within_s=_ANSWER_S)
            if told != written:
                lacks = "has written no checkpoint since it was promoted"
            elif (await fetch_rows(source, queries.MAY_REWIND, within_s=_ANSWER_S))[0][0]:
                return
            else:
                lacks = f"has not granted {REWIND} the functions that pg_rewind needs"
    raise SourceNotReady(f"{member} {lacks}")


def _sibling_path(config: PostgresConfig, what: str) -> Path:
    return config.data_dir.with_name(f"{config.data_dir.name}.{what}")


def _replace_data_dir(config: PostgresConfig, beside: Path, suffix: str = "") -> Path | None:
    """Rename `beside` to the data directory, and return where the old one is kept (I10)."""
    data_dir, kept = config.data_dir, None
    if not durable_file_operations.is_empty(data_dir):
        kept = durable_file_operations.set_data_dir_aside(data_dir, suffix)
    elif path_exists(data_dir):
        data_dir.rmdir()
    beside.rename(data_dir)
    durable_file_operations.sync_directory(data_dir.parent)
    marker = durable_file_operations.unfinished_marker_path(data_dir)
    if kept is not None and path_exists(marker):
        # The marker belongs to the old directory, so it moves with it.
        marker.rename(durable_file_operations.unfinished_marker_path(kept))
        durable_file_operations.sync_directory(data_dir.parent)
    durable_file_operations.remove(marker)
    return kept


__all__ = ["PostgresCommandFailed", "clone", "connect_to_peer", "initdb", "query_peer", "rewind"]
