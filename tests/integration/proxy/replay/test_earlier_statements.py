"""A prepared statement means in a replay what it meant in the first run."""

import pytest

from tests.integration.proxy.frames import SYNC, bind, execute, parse
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import ORDER, READ_ORDERS, RETRY, Rig, say

pytestmark = [pytest.mark.integration, pytest.mark.slow]

RUN = bind("s") + execute() + SYNC


def add_tenant(rig: Rig, table: str) -> None:
    rig.server.sql("DROP SCHEMA IF EXISTS tenant CASCADE; CREATE SCHEMA tenant AUTHORIZATION app")
    rig.create(f"CREATE TABLE tenant.{table}")


@pytest.mark.parametrize("is_prepared_inside", [False, True])
def test_an_earlier_statement_follows_the_local_search_path(rig: Rig, is_prepared_inside: bool) -> None:
    table = "own" if is_prepared_inside else "orders"
    add_tenant(rig, f"{table} (tenant text)")
    rig.create(ORDER)
    prepare = parse(f"SELECT count(*) FROM {table}", "s")
    choose = parse("SET LOCAL search_path = tenant") + bind() + execute()
    with rig.wire() as wire:
        say(wire, "BEGIN")
        wire.ask(choose if is_prepared_inside else b"", prepare, SYNC)
        say(wire, "COMMIT", "BEGIN")
        assert wire.ask(choose, RUN)[-3] == "0"
        rig.link.cut()
        assert wire.ask(RUN)[-3:] == ["0", "SELECT 1", "T"]


def test_a_parameter_never_gets_another_type_from_the_search_path(rig: Rig) -> None:
    rig.create("CREATE TABLE things (n int)")
    add_tenant(rig, "things (n real)")
    seven = b"\0\1\0\1\0\1\0\0\0\4\0\0\0\7\0\0"
    with rig.wire() as wire:
        wire.ask(parse("INSERT INTO things VALUES ($1)", "s"), SYNC)
        say(wire, "BEGIN", "SET LOCAL search_path = tenant")
        rig.link.lose(Loss(execute(), "answered"))
        assert wire.ask(bind("s", values=seven), execute(), SYNC)[-2:] == RETRY


def test_a_constant_never_gets_another_time_zone(rig: Rig) -> None:
    with rig.wire() as wire:
        wire.ask(parse("INSERT INTO orders (made) VALUES ('2020-01-01 00:00')", "s"), SYNC)
        say(wire, "BEGIN", "SET LOCAL TimeZone = 'Pacific/Chatham'")
        rig.link.lose(Loss(execute(), "answered"))
        assert wire.ask(RUN)[-2:] == RETRY


@pytest.mark.parametrize("sets_zone", [False, True])
def test_an_unanswered_pipeline_runs_an_earlier_statement_unless_it_changes_settings(rig: Rig, sets_zone: bool) -> None:
    front = "SET LOCAL TimeZone = 'Pacific/Chatham'" if sets_zone else "SAVEPOINT early"
    with rig.wire() as wire:
        wire.ask(parse(ORDER, "s"), SYNC)
        say(wire, "BEGIN")
        rig.link.lose(Loss(front.encode(), "unsent"))
        answer = wire.ask(parse(front), bind(), execute(), RUN)
        assert answer[-2:] == (["40001", "E"] if sets_zone else ["INSERT 0 1", "T"])


def test_an_earlier_statement_leaves_room_for_the_isolation_level(rig: Rig) -> None:
    level = parse("SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED") + bind() + execute()
    with rig.wire() as wire:
        wire.ask(parse(READ_ORDERS, "s"), SYNC)
        say(wire, "BEGIN")
        wire.ask(level, RUN)
        rig.link.cut()
        assert say(wire, "SHOW transaction_isolation")[1] == "read uncommitted"
