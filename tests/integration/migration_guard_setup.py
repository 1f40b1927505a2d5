"""A real server and proxy with a guarded migration, whose deploy is played by the test."""

import asyncio
import os
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psycopg

from bench.harness.postgres_servers import BIN, HOST, Server
from flightmode.parts.app.migration.events import EventKind, GuardSettings, MigrationEvent, parse_event
from flightmode.parts.app.migration.guard import MigrationGuard
from tests.integration.proxy.in_process import in_process
from tests.integration.server_dirs import room
from tests.wait import until

_PSYCOPG = """
import os, sys, psycopg
url = os.environ["DATABASE_URL"].replace("+asyncpg", "").partition("?")[0]
with psycopg.connect(url, autocommit=True) as connection:
    for statement in sys.argv[1:]:
        connection.execute(statement)
"""
_PREPARING_PSYCOPG = _PSYCOPG.replace("execute(statement)", "execute(statement, prepare=True)")
_ASYNCPG = """
import asyncio, os, sys, asyncpg
async def migrate():
    connection = await asyncpg.connect(os.environ["DATABASE_URL"])
    for statement in sys.argv[1:]:
        await (await connection.prepare(statement)).fetch()
    await connection.close()
asyncio.run(migrate())
"""
_PSQL = 'for each; do set -- "$@" -c "$each"; shift; done; exec "$0" -Xq -v ON_ERROR_STOP=1 "$DATABASE_URL" "$@"'
DRIVERS = {
    "psycopg": [sys.executable, "-c", _PSYCOPG],
    "prepared": [sys.executable, "-c", _PREPARING_PSYCOPG],
    "asyncpg": [sys.executable, "-c", _ASYNCPG],
    "psql": ["sh", "-c", _PSQL, str(BIN / "psql")],
}


@dataclass
class Shop:
    """The table `hats` has two rows, and `coats` has none."""

    port: int
    directory: Path
    connections: list[psycopg.AsyncConnection[Any]] = field(default_factory=list)
    migrations: list[asyncio.Task[int]] = field(default_factory=list)

    @property
    def url(self) -> str:
        return f"postgresql://postgres@{HOST}:{self.port}/postgres"

    async def connect(self) -> psycopg.AsyncConnection[Any]:
        self.connections.append(await psycopg.AsyncConnection.connect(self.url, autocommit=True))
        return self.connections[-1]

    async def ask(self, statement: str) -> Any:
        """Run a statement as a customer, and return its first value."""
        async with await psycopg.AsyncConnection.connect(self.url, autocommit=True) as connection:
            cursor = await connection.execute(statement.encode())
            row = await cursor.fetchone() if cursor.description else None
        return row and row[0]

    async def begin_report(self, table: str) -> psycopg.AsyncConnection[Any]:
        """Return a connection whose open transaction has read the table, and keeps its snapshot."""
        report = await self.connect()
        await report.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM {table}".encode())
        return report

    async def list_columns(self) -> str:
        names = "string_agg(attname, ' ' ORDER BY attnum)"
        return await self.ask(
            f"SELECT {names} FROM pg_attribute WHERE attrelid = 'hats'::regclass AND atttypid > 0 AND attnum > 0"
        )

    def migrate(
        self,
        *statements: str,
        driver: str = "psycopg",
        budget_s: float = 60.0,
        is_paused: bool = False,
        is_repeat: bool = False,
        pool_size: int = 20,
        **variables: str,
    ) -> asyncio.Task[int]:
        """Start a migration.  The default budget is long, so that a busy machine stops none."""
        files = [self.directory / "events", self.directory / "grant"]
        for file in files:
            file.write_text("")
        events, grant = map(str, files)
        fallback = "-c lock_timeout=1" + (" -c default_transaction_read_only=on" if is_repeat else "")
        settings = GuardSettings(
            HOST, self.port, budget_s, fallback, True, events, grant, is_paused, is_repeat, pool_size
        )
        environment = os.environ | {"DATABASE_URL": self.url, "PGOPTIONS": fallback} | variables
        command = [sys.executable, "-m", "django"] if driver == "django" else DRIVERS[driver]
        self.migrations.append(asyncio.create_task(MigrationGuard(settings, environment).run([*command, *statements])))
        return self.migrations[-1]

    def read_events(self) -> list[MigrationEvent]:
        lines = (self.directory / "events").read_text().splitlines()
        return [event for line in lines if (event := parse_event(line))]

    def list_kinds(self) -> str:
        return " ".join(event.kind for event in self.read_events())

    async def until_hold(self, number: int = 1) -> MigrationEvent:
        """Wait until the guard has asked for this hold."""

        def list_asked() -> list[MigrationEvent]:
            return [event for event in self.read_events() if (event.kind, event.number) == (EventKind.HOLD, number)]

        await until(list_asked, "the guard asks for a hold")
        return list_asked()[0]

    def grant(self, number: int = 1) -> None:
        (self.directory / "grant").write_text(f"{number}\n")

    async def until_migration(self, condition: str) -> None:
        """Wait until the migration's row in pg_stat_activity meets this condition."""
        question = f"SELECT count(*) FROM pg_stat_activity WHERE application_name LIKE 'migration %' AND {condition}"
        await until(lambda: self.ask(question), f"the migration has {condition}")


@contextmanager
def start_proxy() -> Iterator[int]:
    """Start a server and its proxy, and return the proxy's port."""
    with room("fm-guard-") as base, ExitStack() as stack:
        server = Server(base, "ams", method="trust")
        server.create()
        stack.callback(server.kill)
        server.start()
        yield stack.enter_context(in_process(server.port)).port


@asynccontextmanager
async def open_shop(port: int, directory: Path) -> AsyncIterator[Shop]:
    shop = Shop(port, directory)
    await shop.ask(
        "DROP SCHEMA public CASCADE; CREATE SCHEMA public; CREATE TABLE coats (id serial);"
        "CREATE TABLE hats (id int PRIMARY KEY, name varchar(9), price int);"
        "INSERT INTO hats VALUES (1, 'a', 5), (2, 'b', 7)"
    )
    try:
        yield shop
    finally:
        for migration in shop.migrations:
            migration.cancel()
            await asyncio.wait([migration])
        for connection in shop.connections:
            await connection.close()
