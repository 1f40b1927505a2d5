"""Kept values and prepared statements under partial answers and other settings."""

import asyncio

import asyncpg
import pytest

from tests.integration.proxy.frames import SYNC, bind, execute, parse, query
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import COMMITTED, REFUSED, Rig, say

pytestmark = [pytest.mark.integration, pytest.mark.slow]

STORED = "SELECT key, item FROM orders ORDER BY id"
TEA = "INSERT INTO orders (item) VALUES ('tea')"
THREE = pytest.mark.parametrize(
    "insert",
    [
        f"INSERT INTO orders (item) {rows} RETURNING key, item"
        for rows in ("VALUES ('a'), ('b'), ('c')", "SELECT * FROM UNNEST('{a,b,c}'::text[])")
    ],
    ids=["values", "unnest"],
)
RUN = bind("s") + execute() + SYNC


def stored(rig: Rig) -> list[str]:
    return [f"{key},{item}" for key, item in rig.rows(STORED)]


def add_tenant(rig: Rig, table: str) -> None:
    rig.server.sql("DROP SCHEMA IF EXISTS tenant CASCADE; CREATE SCHEMA tenant AUTHORIZATION app")
    rig.create(f"CREATE TABLE tenant.{table}")


@THREE
async def test_asyncpg_fetches_only_the_first_of_several_rows(rig: Rig, insert: str) -> None:
    client = await asyncpg.connect(**rig.address(), database="postgres")
    try:
        async with client.transaction():
            seen = await client.fetchrow(insert)
            await client.execute("SELECT 1")
            await asyncio.to_thread(rig.link.cut)
    finally:
        await client.close()
    rows = rig.rows(STORED)
    assert (rows[0], [item for _, item in rows]) == (tuple(seen), ["a", "b", "c"])


@pytest.mark.parametrize("is_prepared_inside", [False, True])
def test_an_earlier_statement_follows_the_local_search_path(rig: Rig, is_prepared_inside: bool) -> None:
    table = "own" if is_prepared_inside else "orders"
    add_tenant(rig, f"{table} (key uuid DEFAULT gen_random_uuid(), item text)")
    prepare = parse(f"INSERT INTO {table} (item) VALUES ('tea') RETURNING key", "s")
    choose = parse("SET LOCAL search_path = tenant") + bind() + execute()
    with rig.wire() as wire:
        say(wire, "BEGIN")
        wire.ask(choose if is_prepared_inside else b"", prepare, SYNC)
        say(wire, "COMMIT", "BEGIN")
        key = wire.ask(choose, RUN)[-3]
        rig.link.cut()
        assert say(wire, "COMMIT") == COMMITTED
    assert (rig.rows(f"SELECT key::text FROM tenant.{table}"), rig.orders()) == ([(key,)], 0)


def test_a_parameter_never_gets_another_type_from_the_search_path(rig: Rig) -> None:
    rig.create("CREATE TABLE things (n int)")
    add_tenant(rig, "things (n real)")
    seven = b"\0\1\0\1\0\1\0\0\0\4\0\0\0\7\0\0"
    with rig.wire() as wire:
        wire.ask(parse("INSERT INTO things VALUES ($1)", "s"), SYNC)
        say(wire, "BEGIN", "SET LOCAL search_path = tenant")
        assert wire.ask(bind("s", values=seven), execute(), SYNC) == ["2", "INSERT 0 1", "T"]
        rig.link.cut()
        assert say(wire, "COMMIT") == REFUSED


@pytest.mark.parametrize("is_earlier", [True, False])
def test_a_constant_never_gets_another_time_zone(rig: Rig, is_earlier: bool) -> None:
    insert = "INSERT INTO orders (made) VALUES ('2020-01-01 00:00')"
    with rig.wire() as wire:
        if is_earlier:
            wire.ask(parse(insert, "s"), SYNC)
        say(wire, "BEGIN")
        if not is_earlier:
            wire.ask(parse(f"{insert} RETURNING key", "s"), SYNC)
        say(wire, "SET LOCAL TimeZone = 'Pacific/Chatham'")
        assert wire.ask(RUN)[-2:] == ["INSERT 0 1", "T"]
        rig.link.cut()
        assert say(wire, "COMMIT") == REFUSED


@pytest.mark.parametrize("sets_zone", [False, True])
def test_an_unanswered_pipeline_runs_an_earlier_statement_unless_it_changes_settings(rig: Rig, sets_zone: bool) -> None:
    front = "SET LOCAL TimeZone = 'Pacific/Chatham'" if sets_zone else "SAVEPOINT early"
    with rig.wire() as wire:
        wire.ask(parse(TEA, "s"), SYNC)
        say(wire, "BEGIN")
        rig.link.lose(Loss(front.encode(), "unsent"))
        answer = wire.ask(parse(front), bind(), execute(), RUN)
        assert answer[-2:] == (["40001", "E"] if sets_zone else ["INSERT 0 1", "T"])


def test_an_earlier_statement_leaves_room_for_the_isolation_level(rig: Rig) -> None:
    level = parse("SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED") + bind() + execute()
    with rig.wire() as wire:
        wire.ask(parse(f"{TEA} RETURNING key", "s"), SYNC)
        say(wire, "BEGIN")
        key = wire.ask(level, RUN)[-3]
        rig.link.cut()
        assert (say(wire, "COMMIT"), stored(rig)) == (COMMITTED, [f"{key},tea"])


def test_keys_are_kept_around_a_savepoint_that_has_failed(rig: Rig) -> None:
    with rig.wire() as wire:
        wire.ask(parse(f"{TEA} RETURNING key", "s"), SYNC)
        say(wire, "BEGIN")
        wire.send(query("SAVEPOINT fm_own"), RUN, parse("SELEKT"), RUN, query("ROLLBACK TO fm_own"))
        assert [wire.until_ready()[-1][1] for _ in range(4)] == [b"T", b"T", b"E", b"T"]
        key = wire.ask(RUN)[-3]
        rig.link.cut()
        assert (say(wire, "COMMIT"), stored(rig)) == (COMMITTED, [f"{key},tea"])
