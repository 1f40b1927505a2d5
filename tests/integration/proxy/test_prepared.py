"""Prepared statements behave as on a direct connection, although clients share them."""

import os
import subprocess
import sys
import uuid
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager

import asyncpg
import pytest

from bench.harness.postgres_servers import HOST
from tests.integration.proxy.frames import SYNC, bind, client, execute, extended, parse, query
from tests.integration.proxy.stage import Stage, staged
from tests.wait import WAIT_S

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with staged(databases={"*": {"pool_size": 2}}) as made:
        yield made


def run(sql: str) -> bytes:
    return parse(sql) + bind() + execute()


# ----------------------------------------------------------------------------------- DEALLOCATE

EXECUTES_MANY = """
import sys, psycopg
assert not psycopg.capabilities.has_send_close_prepared(), "this libpq sends no DEALLOCATE"
with psycopg.connect(sys.argv[1], autocommit=True) as connection:
    connection.execute("CREATE TABLE many (n int)")
    for n in range(110):
        connection.cursor().executemany(f"INSERT INTO many VALUES (%s + {n})", [[1], [2]])
"""


@pytest.mark.slow
def test_pitfall_10_psycopg_on_an_old_libpq_outgrows_its_cache_in_a_pipeline(stage: Stage):
    """The pure Python psycopg loads the system's libpq, which can't close a statement before 17."""
    address = f"host={HOST} port={stage.proxy.port} user=postgres"
    subprocess.run(
        [sys.executable, "-c", EXECUTES_MANY, address],
        env=os.environ | {"PSYCOPG_IMPL": "python"},
        check=True,
        timeout=WAIT_S,
    )
    assert stage.sql("SELECT count(*) FROM many") == 220


FREES = run("DEALLOCATE s")
DEALLOCATIONS = {
    "alone": [FREES + SYNC],
    "twice": [FREES + FREES + SYNC],
    "by two portals": [parse("DEALLOCATE s") + bind("", "p") + bind() + execute(0, "p") + execute() + SYNC],
    "by a named statement": [parse("DEALLOCATE s", "d") + SYNC, bind("d") + execute() + SYNC],
    "only bound": [parse("DEALLOCATE s") + bind() + SYNC],
    "behind an error": [run("SELECT 1/0") + FREES + SYNC],
    "before an error": [FREES + run("SELECT 1/0") + SYNC],
    "in a failed transaction": [query("BEGIN; SELECT 1/0"), FREES + SYNC, query("ROLLBACK")],
    "with the name used again": [FREES + parse("SELECT 'again'", "s") + SYNC],
    "of a name from the same group": [parse("SELECT 2", "t") + run("DEALLOCATE t") + SYNC],
    "of an unknown name": [extended("DEALLOCATE nobody")],
    "by a portal that has run": [FREES + parse("SELECT 2", "s") + execute() + SYNC],
}


@pytest.mark.parametrize("requests", DEALLOCATIONS.values(), ids=DEALLOCATIONS)
def test_pitfall_10_deallocate_works_in_the_extended_protocol(stage: Stage, requests: list[bytes]):
    prepares, uses = parse("SELECT 'first'", "s") + SYNC, bind("s") + execute() + SYNC

    def answers(port: int) -> list[list[str]]:
        with client(port) as wire, client(port) as sharer, client(port) as stranger:
            told = [sharer.ask(prepares), *map(wire.ask, [prepares, *requests, uses])]
            return [*told, sharer.ask(uses), stranger.ask(uses)]

    assert answers(stage.proxy.port) == answers(stage.server.port)


# ----------------------------------------------------------------------------------- migrations


@asynccontextmanager
async def connected(stage: Stage) -> AsyncIterator[asyncpg.Connection]:
    """Connect, and use a server once: the proxy looks for migrations at a client's first one."""
    connection = await asyncpg.connect(host=HOST, port=stage.proxy.port, user="postgres")
    try:
        await connection.execute("SELECT 1")
        yield connection
    finally:
        connection.terminate()


KEY = uuid.UUID(int=7)
MIGRATIONS = {
    "read": ("text", "uuid", "SELECT n FROM moved WHERE v = $1", KEY, 7),
    "write": ("text", "uuid", "DELETE FROM moved WHERE v = $1 AND false", KEY, None),
    "wider": ("int", "bigint", "SELECT count(*) FROM moved WHERE v = $1", 2**40, 0),
    "result": ("text", "uuid", "SELECT v FROM moved WHERE n = $1", 7, KEY),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("case", MIGRATIONS)
async def test_pitfall_12_a_parse_after_a_migration_elsewhere_gets_the_new_types(stage: Stage, case: str):
    before, after, sql, value, expected = MIGRATIONS[case]
    stage.server.sql(
        "DROP TABLE IF EXISTS moved",
        f"CREATE TABLE moved AS SELECT 7 AS n, '{KEY.hex}'::{before} AS v",
    )
    async with connected(stage) as early, connected(stage) as late, connected(stage) as third:
        # A transaction keeps one server, so that the statement gets to both.
        async with third.transaction(), early.transaction():
            kept = [await one.prepare(sql) for one in (third, early)]
        stage.server.sql(f"ALTER TABLE moved ALTER v TYPE {after} USING v::{after}")
        async with late.transaction():
            assert await late.fetchval(sql, value) == expected
            await third.execute("BEGIN")
        async with early.transaction():
            await third.execute("COMMIT")
            assert await late.fetchval(sql, value) == expected, "at the other server"
        assert kept[0].get_parameters() == kept[1].get_parameters()


async def test_pitfall_09_clients_with_one_description_share_a_statement(stage: Stage):
    sql = "SELECT $1 + 4711"
    copies = "SELECT count(*) FROM pg_prepared_statements WHERE statement = 'SELECT $1 + 4711'"
    async with connected(stage) as holder, AsyncExitStack() as stack:
        await holder.execute("BEGIN")
        clients = [await stack.enter_async_context(connected(stage)) for _ in range(5)]
        for one in clients * 2:
            assert await one.fetchval(sql, 1) == 4712
        assert await clients[0].fetchval(copies) == 1
        await holder.execute("COMMIT")
