"""Making a data directory: new, as a copy of a peer's, or rewound to a peer's history.

Each can be repeated after it was cut off anywhere: a copy is made beside and put in its
place by a rename, a rewind is marked as begun.  What was there before a copy is kept under
another name: it may hold WAL that nobody else has (I10).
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
from flightmode.postgres.datadir import controldata, rewind_wal, tablespaces, timeline_history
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
from flightmode.postgres.sql.encoding import linked
from flightmode.postgres.system import commands, files, postmaster
from flightmode.postgres.system.run import run
from flightmode.postgres.system.threads import in_thread

_log = structlog.get_logger("postgres.copying")

_SOURCE_READY_S = 30.0
_ANSWER_S = 5.0
# It looks at each file.
_SIZE_S = 60.0
_POLL_S = 0.05


async def initdb(config: PostgresConfig) -> None:
    """A new cluster at `data_dir`.  Raises DataInTheWay, PostgresCommandFailed."""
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
    """PostgreSQL's usual sizes, which the user may change.

    initdb counts them in files (write_config of initdb.c), and ours are small: with a quarter of
    max_wal_size a loaded server has four times the checkpoints.
    """
    sizes = ("min_wal_size = 80MB", "max_wal_size = 1GB", "wal_buffers = 16MB")
    files.write(config, conf, "\n".join([conf.read_text(), *sizes, ""]))


async def clone(config: PostgresConfig, member: str) -> None:
    """A copy of `member` at `data_dir`, ready to start as its standby.

    Raises DataInTheWay: a mount point or a link there could not make room for it.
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
    # The slot may be lost, and then holds nothing: a new one begins at what the copy needs.
    await run(config, commands.slot(config, member, "drop-slot"), quiet=True)
    await run(config, commands.slot(config, member, "create-slot"))
    await run(config, commands.basebackup(config, member, beside, mapped))
    await in_thread(files.write, config, beside / SIGNAL, "")
    await in_thread(_put_in_place, config, beside)
    await in_thread(tablespaces.end, config.data_dir)


async def _look(config: PostgresConfig, member: str) -> list[str]:
    """Where its tablespaces are, if there is room for a copy.

    One that ends when the disk is full is begun again and again, and loads the primary.  Raises
    NoRoomForCopy.
    """
    try:
        found = await ask(config, member, queries.SPACES, _ANSWER_S, role=MONITOR)
        ((needed,),) = await ask(config, member, queries.SIZE, _SIZE_S, role=MONITOR)
    except SourceNotReady as error:
        # A copy needs no ordinary connection, which clients may have used up.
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
    """What another node's server answers.  Raises SourceNotReady."""
    async with remote(config, member, role) as source:
        return await fetch(source, query, within_s=within_s)


@asynccontextmanager
async def remote(
    config: PostgresConfig, member: str, role: str, **more: str
) -> AsyncIterator[Connection]:
    """A connection to another node's server.  `more`: its options.  Raises SourceNotReady."""
    where = conninfo(config, member, role, dbname=SUPERUSER, **more)
    try:
        async with await linked(where) as source:
            yield source
    except (psycopg.OperationalError, PostgresError) as error:
        raise SourceNotReady(f"can't query {member}: {error}") from None


async def rewind(config: PostgresConfig, member: str) -> None:
    """Back to where this directory parted from `member`'s history, and on as its standby."""
    await _source_ready(config, member)
    # Else pg_rewind can't recover the directory, where that number is somebody's by now.
    await in_thread(postmaster.forget_dead, config)
    marker = files.unfinished(config.data_dir)
    await in_thread(files.write, config, marker, "rewind")
    await in_thread(rewind_wal.keep, config.data_dir)
    # What has crashed pg_rewind recovers first, by a server for one user: that follows nobody.
    await in_thread(files.remove, config.data_dir / SIGNAL)
    await run(config, commands.rewind(config, member))
    control = controldata.fields(await run(config, commands.controldata(config)))
    if control["Database cluster state"] == "shut down":
        # It found nothing to undo, and has first recovered: into the middle of a history that is
        # longer elsewhere.  So it is with an earlier image of the machine.
        raise PostgresCommandFailed(f"pg_rewind can't find where this node diverged from {member}")
    await in_thread(_put_back, config, member, control)
    await in_thread(files.write, config, config.data_dir / SIGNAL, "")
    await in_thread(files.remove, marker)


def _put_back(config: PostgresConfig, member: str, control: dict[str, str]) -> None:
    """The WAL from which it is to recover.  Raises PostgresCommandFailed if some of it is gone.

    The server would wait for it for ever, and refuse every connection meanwhile.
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
    """Wait until the source's control file tells its new timeline, which pg_rewind compares.

    A promoted server writes it with its next checkpoint; `prepare` on the source asks for one.
    """
    until_s = time.monotonic() + _SOURCE_READY_S
    while time.monotonic() < until_s:
        ((told, written),) = await ask(config, member, queries.TIMELINES, _ANSWER_S)
        if told == written:
            return
        await asyncio.sleep(_POLL_S)
    raise SourceNotReady(f"{member} has written no checkpoint since it was promoted")


def _beside(config: PostgresConfig, what: str) -> Path:
    return config.data_dir.with_name(f"{config.data_dir.name}.{what}")


def _put_in_place(config: PostgresConfig, beside: Path) -> None:
    """Rename, and keep what was there (I10)."""
    data_dir, kept = config.data_dir, None
    if not files.is_empty(data_dir):
        kept = files.set_aside(data_dir)
    elif data_dir.exists():
        data_dir.rmdir()
    beside.rename(data_dir)
    files.sync_directory(data_dir.parent)
    marker = files.unfinished(data_dir)
    if kept is not None and marker.exists():
        # It goes on being said of what is set aside.
        marker.rename(files.unfinished(kept))
        files.sync_directory(data_dir.parent)
    files.remove(marker)


__all__ = ["PostgresCommandFailed", "ask", "clone", "initdb", "remote", "rewind"]
