"""The database `flightmode_drills`: its one table, and the rows that a drill's writer commits.

No role but the superuser can create anything there, so the steward runs no code of a user.
"""

import asyncio
from collections.abc import Mapping
from typing import Any, Final, LiteralString

import psycopg
from psycopg import sql

from flightmode.errors import ServerRefusedConnection, ServerSilent
from flightmode.model.drills.drill_database_name import DATABASE
from flightmode.postgres.internal_databases import create_own_database, open_own_database
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import Connection, fetch_rows
from flightmode.postgres.sql.login import connect

_ANSWER_S: Final = 60.0
"""Longer than the proxy holds a client by default."""
_FAREWELLS: Final = ("57P01", "57P02")
"""A server that stops at once sends these warnings.  A success after them is the proxy's."""
_SCHEMA: Final = """
CREATE SCHEMA IF NOT EXISTS flightmode;
CREATE TABLE IF NOT EXISTS flightmode.drill_rows (
    writer text CHECK (length(writer) <= 200),
    number int,
    written timestamptz NOT NULL DEFAULT now(),
    PRIMARY KEY (writer, number)
);
REVOKE ALL ON DATABASE {database} FROM PUBLIC;
REVOKE ALL ON SCHEMA public FROM PUBLIC;
GRANT CONNECT ON DATABASE {database} TO {role};
GRANT USAGE ON SCHEMA flightmode TO {role};
GRANT SELECT, INSERT, DELETE ON flightmode.drill_rows TO {role};
ALTER ROLE {role} IN DATABASE {database} SET synchronous_commit = on;
ALTER ROLE {role} IN DATABASE {database} SET client_min_messages = warning;
ALTER ROLE {role} IN DATABASE {database} SET default_transaction_isolation = 'read committed'
"""
_INSERT: Final = "INSERT INTO flightmode.drill_rows (writer, number) VALUES (%s, %s)"
_STORED: Final = "SELECT array_agg(number) FROM flightmode.drill_rows WHERE writer = %s"
_DELETE: Final = """
DELETE FROM flightmode.drill_rows WHERE writer = %s OR written < now() - interval '1 day'
"""


async def create_drill_table(config: PostgresConfig, role: str) -> None:
    """Create what is missing, and let `role` write.  May be repeated.  Raises PostgresError."""
    await create_own_database(config, DATABASE)
    names = {"database": sql.Identifier(DATABASE), "role": sql.Identifier(role)}
    async with await open_own_database(config, DATABASE) as link:
        statements = sql.SQL(_SCHEMA).format(**names)
        await fetch_rows(link, statements, within_s=_ANSWER_S)


class DrillRows:
    """One writer's rows.  All methods raise PostgresError, and connect again after one."""

    def __init__(self, login: Mapping[str, Any], writer: str) -> None:
        """`login` has libpq's keywords, without the database."""
        self._login, self._writer = login, writer
        self._link: Connection | None = None
        self._warning = ""

    async def insert(self, number: int) -> None:
        """Commit one row.  If this returns, the row was acknowledged."""
        await self._run_query(_INSERT, self._writer, number)

    async def read_row_numbers(self) -> set[int]:
        """Return the numbers of the rows that are there."""
        ((numbers,),) = await self._run_query(_STORED, self._writer)
        return set(numbers or ())

    async def delete(self) -> None:
        """Delete this writer's rows, and what a killed writer has left on an earlier day."""
        await self._run_query(_DELETE, self._writer)

    async def close(self) -> None:
        """Close the connection.  May be repeated."""
        link, self._link = self._link, None
        if link is not None:
            await link.close()

    async def _run_query(self, query: LiteralString, *values: Any) -> list[tuple[Any, ...]]:
        self._link = self._link or await self._connect()
        self._warning = ""
        try:
            rows = await fetch_rows(self._link, query, values, within_s=_ANSWER_S)
        except BaseException:
            await self.close()
            raise
        if self._warning:
            # After a cancelled wait for the standby, PostgreSQL reports success with a warning.
            raise ServerRefusedConnection(self._warning)
        return rows

    async def _connect(self) -> Connection:
        words = {"dbname": DATABASE, "application_name": "flightmode-drill", **self._login}
        try:
            async with asyncio.timeout(_ANSWER_S):
                link = await connect(prepare_threshold=None, **words)
        except TimeoutError:
            raise ServerSilent(f"the proxy did not answer within {_ANSWER_S:g} s") from None
        except psycopg.Error as error:
            raise ServerRefusedConnection(str(error).strip()) from None
        link.add_notice_handler(self._record_warning)
        return link

    def _record_warning(self, notice: psycopg.errors.Diagnostic) -> None:
        if notice.severity_nonlocalized == "WARNING" and notice.sqlstate not in _FAREWELLS:
            self._warning = notice.message_primary or "a warning"
