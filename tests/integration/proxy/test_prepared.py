"""Prepared statements behave as on a direct connection, although clients share them."""

import os
import subprocess
import sys
from collections.abc import Iterator

import pytest
from postgres_servers import HOST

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
    "by two portals": [
        parse("DEALLOCATE s") + bind("", "p") + bind() + execute(0, "p") + execute() + SYNC
    ],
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
