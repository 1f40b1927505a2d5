"""Opens an import's connections, and fills names and values into its statements."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from string.templatelib import Template
from typing import Any, LiteralString

import psycopg
from psycopg import sql

from flightmode.errors import ImportRefused, SourceUnreachable
from flightmode.parts.imports.postgres.source_address_and_provider import ImportSource
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.login import connect_as_client
from flightmode.postgres.sql.row_transfer_session import DataSession


async def connect(conninfo: str, **more: Any) -> Connection:
    """Connect in autocommit mode.  Raises psycopg.Error."""
    return await connect_as_client(conninfo, prepare_threshold=None, client_encoding="UTF8", **more)


async def fetch_rows(link: Connection, query: Template | LiteralString, *parts: Any) -> list[tuple[Any, ...]]:
    """Run one of psycopg's templates, or a constant query with each `{}` filled by a quoted value."""
    if isinstance(query, Template):
        cursor = await link.execute(query)
    else:
        cursor = await link.execute(sql.SQL(query).format(*parts) if parts else query)
    return await cursor.fetchall() if cursor.description else []


async def fetch_value(link: Connection, query: Template | LiteralString, *parts: Any) -> Any:
    """Like `fetch_rows`, but return the first value, or None if there is no row."""
    found = await fetch_rows(link, query, *parts)
    return found[0][0] if found else None


async def fetch_column(link: Connection, query: Template | LiteralString, *parts: Any) -> list[Any]:
    """Like `fetch_rows`, but return the first value of each row."""
    return [row[0] for row in await fetch_rows(link, query, *parts)]


def format_error(error: psycopg.Error) -> str:
    """Return the error's message on one line, without the statement, which may hold a password."""
    return " ".join((error.diag.message_primary or str(error)).split())


@asynccontextmanager
async def open_source_session(source: ImportSource, *, refuse_pooler: bool = False) -> AsyncIterator[Connection]:
    """Open a read-only session on the source.  Raises SourceUnreachable, ImportRefused."""
    try:
        link = await connect(source.conninfo_with_password)
    except psycopg.Error as error:
        text = f"the primary can't connect to {source}: {format_error(error)}"
        if "does not support SSL" in text:
            text += ". To send the data unencrypted, add ?sslmode=disable to the URL"
        elif "password" not in text and "does not exist" not in text:
            text += ". The source must accept connections from all database nodes"
        raise SourceUnreachable(text) from None
    try:
        if refuse_pooler:
            await _refuse_pooler(source, link)
        await DataSession.start(link)
        await link.execute("SET default_transaction_read_only = on")
        yield link
    finally:
        await link.close()


async def _refuse_pooler(source: ImportSource, link: Connection) -> None:
    """This must come before the first SET, which a pooler would pass on to the application."""
    pid = await fetch_value(link, "SELECT pg_catalog.pg_backend_pid()")
    if source.is_transaction_pooler(has_other_pid=pid != link.info.backend_pid):
        raise ImportRefused(
            f"{source} is a connection pooler. It could pass the dump's settings on to your "
            "application. Use the server's direct address. If the pooler is in session mode, "
            "add --allow-pooler"
        )


async def begin_snapshot(link: Connection, exported: str | None = None) -> str:
    """Begin a transaction with this snapshot or a new one, and export it for other sessions."""
    await link.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    if exported is not None:
        await fetch_rows(link, t"SET TRANSACTION SNAPSHOT {exported:l}")
    return str(await fetch_value(link, "SELECT pg_export_snapshot()"))
