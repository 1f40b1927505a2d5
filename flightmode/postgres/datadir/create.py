"""Creates a data directory with initdb, by cloning a peer, or by rewinding to a peer's history.

Each can be repeated after an interruption at any point.  A clone is built beside the data directory
and renamed into place, and a rewind leaves a marker until it is done.  The directory that a clone
replaces is kept under another name, because it may hold WAL that no other node has (I10).
"""

import asyncio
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
    DataInTheWay,
    NoRoomForCopy,
    PostgresCommandFailed,
    PostgresError,
    SourceNotReady,
    typed,
)
from flightmode.model.lsn import Lsn
from flightmode.postgres.datadir import controldata, rewind_wal, sync, tablespaces, timeline_history
from flightmode.postgres.settings import (
    MONITOR,
    REWIND,
    SIGNAL,
    SUPERUSER,
    PostgresConfig,
    conninfo,
)
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch
from flightmode.postgres.sql.login import connect
from flightmode.postgres.system import commands, files, postmaster
from flightmode.postgres.system.run import run
from flightmode.postgres.system.threads import in_thread

_log = structlog.get_logger("postgres.copying")

_SOURCE_READY_S = 30.0
_ANSWER_S = 5.0
# The size query stats every file.
_SIZE_S = 60.0
_POLL_S = 0.02


async def initdb(config: PostgresConfig) -> None:
    """Create a cluster at `data_dir`.  Raises DataInTheWay, PostgresCommandFailed."""
    if not await in_thread(files.is_empty, config.data_dir):
        text = f"{config.data_dir} is not empty; nothing was changed"
        raise DataInTheWay(text, hint=f"flightmode adoptable {typed(config.data_dir)}")
    beside = _beside(config, "initdb")
    password = config.socket_dir / "initdb.password"
    await in_thread(files.fresh_directory, config, beside)
    await in_thread(files.write, config, password, secrets.token_urlsafe(32))
    try:
        await run(config, commands.initdb(config, beside, password))
    finally:
        await in_thread(files.remove, password)
    await in_thread(_size_wal, config, beside / "postgresql.conf")
    await in_thread(_put_in_place, config, beside)


def _size_wal(config: PostgresConfig, conf: Path) -> None:
    """Write PostgreSQL's usual WAL sizes into postgresql.conf, where the user can override them.

    initdb derives them from the segment size (write_config of initdb.c), and our segments are
    small.  With a quarter of max_wal_size, a busy server has four times as many checkpoints.
    """
    sizes = ("min_wal_size = 80MB", "max_wal_size = 1GB", "wal_buffers = 16MB")
    files.write(config, conf, "\n".join([conf.read_text(), *sizes, ""]))


async def clone(config: PostgresConfig, member: str) -> None:
    """Clone `member` into `data_dir`, ready to start as its standby.

    Raises DataInTheWay if `data_dir` is a mount point or a link, which the clone can't replace.
    """
    fixed = await in_thread(files.fixed, config.data_dir)
    if fixed is not None:
        raise DataInTheWay(
            f"{config.data_dir} {fixed}", hint=f"findmnt -T {typed(config.data_dir)}"
        )
    await in_thread(rewind_wal.forget, config.data_dir)
    beside = _beside(config, "clone")
    await in_thread(files.fresh_directory, config, beside)
    theirs = await _look(config, member)
    mapped = await in_thread(tablespaces.begin, config, theirs)
    # Recreate the slot: the old one may be invalidated, and then retains no WAL.
    await run(config, commands.slot(config, member, "drop-slot"), quiet=True)
    await run(config, commands.slot(config, member, "create-slot"))
    await run(config, commands.basebackup(config, member, beside, mapped))
    await in_thread(files.write, config, beside / SIGNAL, "")
    await in_thread(_put_in_place, config, beside)
    await in_thread(tablespaces.end, config.data_dir)


async def _look(config: PostgresConfig, member: str) -> list[str]:
    """Check that the disk has room for a clone, and return the source's tablespace directories.

    A clone that fills the disk would be retried endlessly, and would load the primary.
    Raises NoRoomForCopy.
    """
    try:
        found = await ask(config, member, queries.SPACES, _ANSWER_S, role=MONITOR)
        ((needed,),) = await ask(config, member, queries.SIZE, _SIZE_S, role=MONITOR)
    except SourceNotReady as error:
        # Clients may have used up the ordinary connections.  The clone itself needs none.
        _log.warning("could not check the disk space for a copy", why=str(error))
        return []
    free = (await in_thread(shutil.disk_usage, config.data_dir.parent)).free
    if needed > free:
        text = f"a copy of {member} needs {needed / 1e9:.1f} GB, but {free / 1e9:.1f} GB are free"
        raise NoRoomForCopy(f"{text} at {config.data_dir.parent}")
    return [str(place) for (place,) in found]


async def ask(
    config: PostgresConfig,
    member: str,
    query: LiteralString,
    within_s: float,
    *,
    role: str = REWIND,
) -> list[tuple[Any, ...]]:
    """Run a query on another node's server.  Raises SourceNotReady."""
    async with remote(config, member, role) as source:
        return await fetch(source, query, within_s=within_s)


@asynccontextmanager
async def remote(
    config: PostgresConfig, member: str, role: str, **more: str
) -> AsyncIterator[Connection]:
    """Connect to another node's server, with the options in `more`.  Raises SourceNotReady."""
    where = conninfo(config, member, role, dbname=SUPERUSER, **more)
    try:
        async with await connect(where) as source:
            yield source
    except (psycopg.OperationalError, PostgresError) as error:
        raise SourceNotReady(f"can't query {member}: {error}") from None


async def rewind(config: PostgresConfig, member: str) -> None:
    """Rewind the data directory to where it diverged from `member`,
    ready to start as its standby."""
    await _source_ready(config, member)
    # pg_rewind can't recover the directory if another process now has the pid in postmaster.pid.
    await in_thread(postmaster.forget_dead, config)
    marker = files.unfinished(config.data_dir)
    await in_thread(files.write, config, marker, "rewind")
    await in_thread(rewind_wal.keep, config.data_dir)
    # After a crash, pg_rewind recovers in single-user mode, which can't run as a standby.
    await in_thread(files.remove, config.data_dir / SIGNAL)
    at_once = await in_thread(sync.is_safe, config)
    await run(config, commands.rewind(config, member, syncs=not at_once))
    if at_once:
        # The marker stays until this has succeeded, so a power loss before it leads to a clone.
        await sync.at_once(config)
    control = controldata.fields(await run(config, commands.controldata(config)))
    if control["Database cluster state"] == "shut down":
        # pg_rewind found nothing to undo, but its crash recovery has written into the middle of a
        # history that continues on the source.  This happens with an old image of the machine.
        raise PostgresCommandFailed(f"pg_rewind can't find where this node diverged from {member}")
    await in_thread(_put_back, config, member, control)
    await in_thread(files.write, config, config.data_dir / SIGNAL, "")
    await in_thread(files.remove, marker)


def _put_back(config: PostgresConfig, member: str, control: dict[str, str]) -> None:
    """Put back the WAL that recovery needs.  Raises PostgresCommandFailed if some of it is gone.

    The server would wait for that WAL forever, and refuse all connections meanwhile.
    """
    timeline = int(control["Min recovery ending loc's timeline"])
    found = timeline_history.read(config.data_dir, timeline)
    if found is None:
        return
    size = int(control["Bytes per WAL segment"])
    count = rewind_wal.put_back(config.data_dir, found, size)
    until = Lsn.parse(control["Minimum recovery ending location"])
    gap = rewind_wal.first_gap(config.data_dir, found, until, size)
    if gap is not None:
        raise PostgresCommandFailed(f"{member} no longer has {gap}, which the rewound node needs")
    _log.info("rewound", timeline=timeline, segments_put_back=count)


async def _source_ready(config: PostgresConfig, member: str) -> None:
    """Wait until the source's control file shows its new timeline, which pg_rewind compares.

    A promoted server writes it at its next checkpoint.  `prepare` on the source requests one, and
    then restores our rights.  A rewind that began without them would fail, and cost a clone.
    """
    until_s, lacks = time.monotonic() + _SOURCE_READY_S, ""
    async with remote(config, member, REWIND) as source:
        while time.monotonic() < until_s:
            ((told, written),) = await fetch(source, queries.TIMELINES, within_s=_ANSWER_S)
            if told != written:
                lacks = "has written no checkpoint since it was promoted"
            elif (await fetch(source, queries.MAY_REWIND, within_s=_ANSWER_S))[0][0]:
                return
            else:
                lacks = f"has not granted {REWIND} the functions that pg_rewind needs"
            await asyncio.sleep(_POLL_S)
    raise SourceNotReady(f"{member} {lacks}")


def _beside(config: PostgresConfig, what: str) -> Path:
    return config.data_dir.with_name(f"{config.data_dir.name}.{what}")


def _put_in_place(config: PostgresConfig, beside: Path) -> None:
    """Rename `beside` to the data directory, and keep the old one under another name (I10)."""
    data_dir, kept = config.data_dir, None
    if not files.is_empty(data_dir):
        kept = files.set_aside(data_dir)
    elif data_dir.exists():
        data_dir.rmdir()
    beside.rename(data_dir)
    files.sync_directory(data_dir.parent)
    marker = files.unfinished(data_dir)
    if kept is not None and marker.exists():
        # The marker belongs to the old directory, so it moves with it.
        marker.rename(files.unfinished(kept))
        files.sync_directory(data_dir.parent)
    files.remove(marker)


__all__ = ["PostgresCommandFailed", "ask", "clone", "initdb", "remote", "rewind"]
