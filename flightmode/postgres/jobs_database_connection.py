"""A connection to the database `flightmode_jobs`, which has the jobs' claims and the workers' leases."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, LiteralString

import psycopg
from psycopg import sql

from flightmode.errors import ServerRefusedConnection, ServerSilent
from flightmode.model.app.jobs import DATABASE
from flightmode.postgres.sql.connection import Connection, fetch_rows
from flightmode.postgres.sql.login import connect

_ANSWER_S: Final = 20.0


class JobsConnection:
    """A connection that is opened again after each failure."""

    def __init__(self, connect: Callable[[], Awaitable[Connection]], answer_s: float = _ANSWER_S) -> None:
        self._connect, self._answer_s = connect, answer_s
        self._link: Connection | None = None
        self._warning = ""

    async def close(self) -> None:
        """Close the connection.  The next statement opens another."""
        link, self._link = self._link, None
        if link is not None:
            await link.close()

    async def _query(self, query: LiteralString | sql.Composed, *values: Any) -> list[Any]:
        if self._link is None:
            self._link = await self._connect()
            self._link.add_notice_handler(self._record_warning)
        self._warning = ""
        try:
            rows = await fetch_rows(self._link, query, values, within_s=self._answer_s)
        except BaseException:
            await self.close()
            raise
        if self._warning:
            # After a cancelled wait for the standby, PostgreSQL reports success with a warning.
            raise ServerRefusedConnection(self._warning)
        return rows

    def _record_warning(self, notice: psycopg.errors.Diagnostic) -> None:
        if notice.severity_nonlocalized == "WARNING":
            self._warning = notice.message_primary or "a warning"


async def connect_through_proxy(database_url: str) -> Connection:
    """Connect to this database with the login of the application."""
    words = {"dbname": DATABASE, "application_name": "flightmode-jobs", "prepare_threshold": None}
    try:
        async with asyncio.timeout(_ANSWER_S):
            return await connect(database_url, **words)
    except TimeoutError:
        raise ServerSilent(f"the proxy did not answer within {_ANSWER_S:g} s") from None
    except psycopg.OperationalError as error:
        raise ServerRefusedConnection(str(error).strip()) from None
