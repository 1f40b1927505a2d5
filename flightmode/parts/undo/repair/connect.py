"""Connects to one database for an undo, in the cluster or in a restored copy."""

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import psycopg

from flightmode.errors import PostgresError
from flightmode.postgres.restore.queries import hide_user_code, open_superuser
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.raw_names import entering
from flightmode.postgres.sql.session import Session
from flightmode.postgres.system.run import run


@dataclass(frozen=True, slots=True)
class Database:
    """A database, as its superuser sees it.  Its methods raise PostgresError."""

    config: PostgresConfig
    name: str

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[Session]:
        """Open a session.  Its commits wait for the standby."""
        try:
            async with open_superuser(self.config, self.name) as session:
                await session.set({"synchronous_commit": "on"})
                yield session
        except psycopg.Error as error:
            raise PostgresError(f"in the database {self.name}: {error}") from None

    async def ask(self, *statements: str) -> list[tuple[Any, ...]]:
        """Run statements on the catalogs, and return the rows of the last one."""
        async with self.connect() as session:
            return await session.ask(*statements)

    @asynccontextmanager
    async def read_rows(self) -> AsyncIterator[Session]:
        """Open a session that may read the user's tables.  No client may use the database."""
        async with self.connect() as session, hide_user_code(session):
            yield session

    async def export(self, statements: Iterable[str]) -> None:
        """Run statements as in `read_rows`.  Only the files that they write remain."""
        async with self.read_rows() as session:
            await session.ask(*statements)

    async def encoding(self) -> str:
        async with self.connect() as session:
            return session.encoding

    async def program(self, name: str, *arguments: str) -> str:
        """Run pg_dump or pg_restore on this database."""
        where = entering(self.config, self.name, as_ours=True)
        return await run(self.config, (str(self.config.bin_dir / name), where, *arguments))
