"""Opens local connections to PostgreSQL, and runs queries with deadlines.

A query that times out is abandoned by shutting down its socket.  A cancel request would wait for
the same hung server.
"""

import asyncio
import errno
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from string.templatelib import Template
from typing import Any, Final, LiteralString

import psycopg
from psycopg import AsyncConnection, sql

from flightmode.errors import ServerRefusedConnection, ServerSilent
from flightmode.polling import Poll
from flightmode.postgres.settings import SUPERUSER, PostgresConfig
from flightmode.postgres.sql.login import PINNED, connect
from flightmode.postgres.sql.login_sqlstate import NO_DATABASE, is_temporary_refusal, probe_login_sqlstate
from flightmode.postgres.system.uncancellable_thread_work import wait_despite_cancel

Connection = AsyncConnection[tuple[Any, ...]]
type Query = LiteralString | Template | sql.Composed

_OPTIONS: Final = (
    f"{PINNED} -c statement_timeout=0 -c lock_timeout=0 "
    "-c idle_in_transaction_session_timeout=0 -c idle_session_timeout=0 "
    "-c default_transaction_read_only=off -c synchronous_commit=local "
    "-c default_transaction_isolation=read\\ committed -c TimeZone=UTC -c DateStyle=ISO "
    "-c log_statement=none -c log_duration=off -c log_min_duration_statement=-1 "
    "-c log_min_duration_sample=-1 -c log_transaction_sample_rate=0 "
    "-c log_min_error_statement=panic "
    "-c auto_explain.log_min_duration=-1 -c pg_stat_statements.track=none -c pgaudit.log=none"
)
"""Session options that override whatever a user may have set globally.  A standby rejects
`serializable`.  Times are compared as text, so the zone must be fixed.  A database may switch each
session to the role that owns its tables, which sees neither standbys nor settings.

`synchronous_commit=local`: our own statements (roles, slots) never wait for a standby, because no
client depends on them.  Our statements are neither logged nor counted: they contain password
verifiers, and the frequent observations would drown the user's queries.  A setting of an extension
that is not loaded has no effect.
"""
_SINCE_17: Final = "-c transaction_timeout=0 -c event_triggers=off"
_BEFORE_17: Final = "-c session_replication_role=replica"
"""Disables event triggers, which may refuse our GRANTs or fail under the pinned search_path.
Before 17, triggers that are enabled `ALWAYS` still fire (manual, ALTER EVENT TRIGGER)."""
CONNECT_S: Final = 2.0
_AGAIN_S: Final = 0.02

THERE_ALREADY: Final = "42710"
GONE_ALREADY: Final = "42704"
"""duplicate_object and undefined_object (manual, appendix A)."""

HOME: Final = "postgres"
"""The administrative database.  Users can drop it."""
_ELSEWHERE: Final = "template1"
"""The fallback database.  Don't keep a connection to it: that makes CREATE DATABASE fail."""


async def open_local(config: PostgresConfig, *, within_s: float = CONNECT_S, database: str | None = None) -> Connection:
    """Connect over the Unix socket, with peer authentication.

    Without `database`, any database will do.  Raises ServerUnwilling if the server refuses, and
    ServerSilent if it doesn't answer.
    """
    if database is not None:
        return await _connect_as_superuser(config, within_s, database)
    try:
        return await _connect_as_superuser(config, within_s, HOME)
    except ServerRefusedConnection as refusal:
        if refusal.sqlstate not in NO_DATABASE:
            raise
    return await _connect_as_superuser(config, within_s, _ELSEWHERE)


def session_options(config: PostgresConfig) -> str:
    """Return the options that shield a session from the user's settings and event triggers."""
    return session_options_for_major(config.pg_major)


def session_options_for_major(pg_major: int) -> str:
    """Like `session_options`, for a server of this version."""
    return f"{_OPTIONS} {no_event_trigger_options(pg_major)}"


def no_event_trigger_options(pg_major: int) -> str:
    """Return the options that keep event triggers from a superuser's session."""
    return _BEFORE_17 if pg_major < 17 else _SINCE_17


def is_on_postgres_database(connection: Connection) -> bool:
    """Whether the connection is to the database `postgres`, and so may be kept open."""
    return connection.info.dbname == HOME


async def _connect_as_superuser(config: PostgresConfig, within_s: float, database: str) -> Connection:
    connecting = connect(
        host=str(config.socket_dir),
        port=config.port,
        user=SUPERUSER,
        dbname=database,
        application_name="flightmode",
        options=session_options(config),
    )
    try:
        async with asyncio.timeout(within_s):
            return await connecting
    except TimeoutError:
        raise ServerSilent(f"PostgreSQL did not answer within {within_s:g} s") from None
    except psycopg.OperationalError as error:
        told = str(error).strip()
        if os.strerror(errno.EAGAIN) in told:
            # The listen queue is full of connections that the postmaster has not accepted.
            raise ServerSilent(told) from None
        raise ServerRefusedConnection(told, sqlstate=await probe_login_sqlstate(config, database)) from None


def login_refusal_reason(refusal: ServerRefusedConnection) -> str:
    """Return PostgreSQL's reason for refusing logins.  Empty while it starts or stops."""
    # Two spaces follow the severity in every language.
    return "" if is_temporary_refusal(refusal.sqlstate) else refusal.message.partition(":  ")[2]


@asynccontextmanager
async def local_connection(
    config: PostgresConfig, *, within_s: float = CONNECT_S, patience_s: float = 0.0, database: str | None = None
) -> AsyncIterator[Connection]:
    """Open a connection for one task.  Retries a refused login for `patience_s`."""
    async for _ in Poll(patience_s, _AGAIN_S):
        try:
            connection = await open_local(config, within_s=within_s, database=database)
            break
        except ServerRefusedConnection as refused:
            last = refused
    else:
        raise last
    try:
        yield connection
    finally:
        await connection.close()


async def fetch_rows(
    connection: Connection, query: Query, values: tuple[Any, ...] = (), *, within_s: float | None
) -> list[tuple[Any, ...]]:
    """Run a query and return its rows.  After a timeout the connection is unusable.

    Raises ServerSilent, or ServerUnwilling if the server refused the query or closed the
    connection.
    """
    asking = asyncio.ensure_future(_execute_and_fetch(connection, query, values))
    try:
        await asyncio.wait({asking}, timeout=within_s)
        if not asking.done():
            raise ServerSilent(f"PostgreSQL did not answer a query within {within_s} s")
        return asking.result()
    except psycopg.Error as error:
        raise ServerRefusedConnection(str(error).strip(), sqlstate=error.sqlstate or "") from None
    finally:
        if not asking.done():
            abort(connection)
            await _await_abandoned_query(asking)


async def run_idempotent_ddl(
    connection: Connection,
    query: Query,
    values: tuple[Any, ...] = (),
    *,
    done: str,
    within_s: float,
) -> None:
    """Create or drop an object that another node may create or drop at the same time.

    `done` is the SQLSTATE that means that the other node was first.  Raises like `fetch_rows`.
    """
    try:
        await fetch_rows(connection, query, values, within_s=within_s)
    except ServerRefusedConnection as refusal:
        if refusal.sqlstate != done:
            raise


async def _execute_and_fetch(connection: Connection, query: Query, values: tuple[Any, ...]) -> list[tuple[Any, ...]]:
    if isinstance(query, Template):
        cursor = await connection.execute(query)
    else:
        cursor = await connection.execute(query, values or None)
    return await cursor.fetchall() if cursor.description else []


def abort(connection: Connection) -> None:
    """End the connection now.  May be repeated."""
    with suppress(psycopg.OperationalError, OSError), _duplicate_socket(connection) as wire:
        # The error means that it is already disconnected.
        wire.shutdown(socket.SHUT_RDWR)


def _duplicate_socket(connection: Connection) -> socket.socket:
    return socket.socket(fileno=os.dup(connection.fileno()))


async def _await_abandoned_query(asking: asyncio.Future[list[tuple[Any, ...]]]) -> None:
    """Wait for an abandoned query to end, and discard its error.

    Its socket is shut, so this is quick.

    The caller closes the connection next.  Without this wait, psycopg would continue the query in
    memory that libpq has freed, which crashes the agent.
    """
    await wait_despite_cancel(asking)
    if not asking.cancelled():
        asking.exception()
