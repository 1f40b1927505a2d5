"""Connects to one database for an undo, in the cluster or in a restored copy."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import psycopg

from flightmode.errors import PostgresError
from flightmode.postgres.restore.run_superuser_queries import hide_user_code, open_superuser_session
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import Statement
from flightmode.postgres.system.run_program import run_as_postgres


@dataclass(frozen=True, slots=True)
class UndoDatabase:
    """A database, as its superuser sees it.  Its methods raise PostgresError."""

    config: PostgresConfig
    name: str

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[DataSession]:
        """Open a session.  Its commits wait for the standby."""
        try:
            async with open_superuser_session(self.config, self.name) as session:
                await session.set_settings({"synchronous_commit": "on"})
                yield session
        except psycopg.Error as error:
            raise PostgresError(f"in the database {self.name}: {error}") from None

    async def query_catalogs(self, *statements: Statement) -> list[tuple[Any, ...]]:
        """Run statements on the catalogs, and return the rows of the last one."""
        async with self.connect() as session:
            return await session.query(*statements)

    @asynccontextmanager
    async def open_row_session(self) -> AsyncIterator[DataSession]:
        """Open a session that may read the user's tables.  No client may use the database."""
        async with self.connect() as session, hide_user_code(session):
            yield session

    async def run_export(self, statements: Iterable[str]) -> None:
        """Run statements as in `open_row_session`.  Only the files that they write remain."""
        async with self.open_row_session() as session:
            await session.query(*statements)

    async def read_encoding(self) -> str:
        async with self.connect() as session:
            return session.encoding

    async def run_pg_tool(self, name: str, *arguments: str) -> str:
        """Run pg_dump or pg_restore on this database."""
        where = build_dbname_argument(self.config, self.name, as_ours=True)
        return await run_as_postgres(self.config, (str(self.config.bin_dir / name), where, *arguments))
