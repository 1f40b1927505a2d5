"""Local connections: one that is kept for looking, and fresh ones for acts.

Every wait has an end.  A query that does not answer is left by shutting its socket down:
asking a hung server to cancel it would wait for the same server.
"""

import asyncio
import errno
import os
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any, Final, LiteralString

import psycopg
from psycopg import AsyncConnection, sql

from flightmode.errors import ServerSilent, ServerUnwilling
from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.encoding import linked
from flightmode.postgres.sql.login_sqlstate import NO_DATABASE, passes, sqlstate_of
from flightmode.postgres.system.threads import until_over

Connection = AsyncConnection[tuple[Any, ...]]

_OPTIONS: Final = (
    "-c search_path=pg_catalog -c statement_timeout=0 -c lock_timeout=0 "
    "-c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0 "
    "-c default_transaction_read_only=off -c synchronous_commit=local "
    "-c default_transaction_isolation=read\\ committed -c TimeZone=UTC -c DateStyle=ISO "
    "-c role=none "
    "-c log_statement=none -c log_duration=off -c log_min_duration_statement=-1 "
    "-c log_min_duration_sample=-1 -c log_transaction_sample_rate=0 "
    "-c log_min_error_statement=panic "
    "-c auto_explain.log_min_duration=-1 -c pg_stat_statements.track=none -c pgaudit.log=none"
)
"""What a user may have set for everybody must not change what ours do.  A standby takes no
`serializable`, and a time that is printed in another zone is not equal to itself.  A database may
hand each session to the role that owns its tables, and that one sees neither standbys nor settings.

`local`: our own statements (roles, slots) never wait for a standby; no client is told of them.
Nothing of ours is logged or counted: verifiers of passwords would stand there, and the looks
would drown what the user wants to see.  A setting of an extension that is not loaded is
without effect.
"""
_SINCE_17: Final = "-c transaction_timeout=0 -c event_triggers=off"
_BEFORE_17: Final = "-c session_replication_role=replica"
"""Somebody's event trigger may refuse a GRANT of ours, or fail for the pinned search_path.  There
only those fire then that are made to fire `ALWAYS` (manual, ALTER EVENT TRIGGER)."""
CONNECT_S: Final = 2.0
_AGAIN_S: Final = 0.02

THERE_ALREADY: Final = "42710"
GONE_ALREADY: Final = "42704"
"""duplicate_object and undefined_object (manual, appendix A)."""

HOME: Final = "postgres"
"""The database that is there for administration.  People may drop it all the same."""
_ELSEWHERE: Final = "template1"
"""Nobody can stay there: as long as somebody does, CREATE DATABASE fails."""


async def open_local(
    config: PostgresConfig, *, within_s: float = CONNECT_S, database: str | None = None
) -> Connection:
    """A connection over the Unix socket, by the identity of this process.

    To `database`, or else to any: what we ask is the same in each.
    Raises ServerUnwilling (it answers, and says no) or ServerSilent.
    """
    if database is not None:
        return await _open(config, within_s, database)
    try:
        return await _open(config, within_s, HOME)
    except ServerUnwilling as refusal:
        if refusal.sqlstate not in NO_DATABASE:
            raise
    return await _open(config, within_s, _ELSEWHERE)


def options_of(config: PostgresConfig) -> str:
    """What makes a session independent of the user's settings and event triggers."""
    return f"{_OPTIONS} {_BEFORE_17 if config.pg_major < 17 else _SINCE_17}"


def is_at_home(connection: Connection) -> bool:
    """Whether it may be kept."""
    return connection.info.dbname == HOME


async def _open(config: PostgresConfig, within_s: float, database: str) -> Connection:
    connecting = linked(
        host=str(config.socket_dir),
        port=config.port,
        user=SUPERUSER,
        dbname=database,
        application_name="flightmode",
        options=options_of(config),
    )
    try:
        async with asyncio.timeout(within_s):
            return await connecting
    except TimeoutError:
        raise ServerSilent(f"PostgreSQL did not answer within {within_s:g} s") from None
    except psycopg.OperationalError as error:
        told = str(error).strip()
        if os.strerror(errno.EAGAIN) in told:
            # It waits behind so many others that its postmaster has not taken.
            raise ServerSilent(told) from None
        raise ServerUnwilling(told, sqlstate=await sqlstate_of(config, database)) from None


def reason_of(refusal: ServerUnwilling) -> str:
    """Why nobody gets in, in PostgreSQL's words; empty while it starts or stops."""
    # Two spaces follow the severity in every language.
    return "" if passes(refusal.sqlstate) else refusal.message.partition(":  ")[2]


@asynccontextmanager
async def local(
    config: PostgresConfig,
    *,
    within_s: float = CONNECT_S,
    patience_s: float = 0.0,
    database: str | None = None,
) -> AsyncIterator[Connection]:
    """A fresh connection for one act.  `patience_s`: for a server that may let us in soon."""
    until_s = time.monotonic() + patience_s
    while True:
        try:
            connection = await open_local(config, within_s=within_s, database=database)
            break
        except ServerUnwilling:
            if time.monotonic() >= until_s:
                raise
        await asyncio.sleep(_AGAIN_S)
    try:
        yield connection
    finally:
        await connection.close()


async def fetch(
    connection: Connection,
    query: LiteralString | sql.Composed,
    values: tuple[Any, ...] = (),
    *,
    within_s: float | None,
) -> list[tuple[Any, ...]]:
    """The rows.  After a time-out the connection is unusable.

    Raises ServerSilent, or ServerUnwilling when the server refused it or ended the connection.
    """
    asking = asyncio.ensure_future(_rows(connection, query, values))
    try:
        await asyncio.wait({asking}, timeout=within_s)
        if not asking.done():
            raise ServerSilent(f"PostgreSQL did not answer a query within {within_s} s")
        return asking.result()
    except psycopg.Error as error:
        raise ServerUnwilling(str(error).strip(), sqlstate=error.sqlstate or "") from None
    finally:
        if not asking.done():
            abort(connection)
            await _over(asking)


async def bring_about(
    connection: Connection,
    query: LiteralString | sql.Composed,
    values: tuple[Any, ...] = (),
    *,
    done: str,
    within_s: float,
) -> None:
    """Make or drop something that another node may make or drop in the same moment.

    `done`: the SQLSTATE that says that the other one was first.  Raises like `fetch`.
    """
    try:
        await fetch(connection, query, values, within_s=within_s)
    except ServerUnwilling as refusal:
        if refusal.sqlstate != done:
            raise


async def _rows(
    connection: Connection, query: LiteralString | sql.Composed, values: tuple[Any, ...]
) -> list[tuple[Any, ...]]:
    cursor = await connection.execute(query, values or None)
    return await cursor.fetchall() if cursor.description else []


def abort(connection: Connection) -> None:
    """End the connection now.  May be repeated."""
    with suppress(psycopg.OperationalError, OSError), _wire(connection) as wire:
        # Not connected any more: then there is nothing to end.
        wire.shutdown(socket.SHUT_RDWR)


def _wire(connection: Connection) -> socket.socket:
    return socket.socket(fileno=os.dup(connection.fileno()))


async def _over(asking: "asyncio.Future[list[tuple[Any, ...]]]") -> None:
    """An abandoned query ends at once, for its socket is shut; its error was told already.

    Whoever abandoned it closes the connection next.  psycopg would go on with the query all the
    same, in memory that libpq has given back by then: that has ended whole agents.
    """
    await until_over(asking)
    if not asking.cancelled():
        asking.exception()
