"""A pipelining client is answered as by PostgreSQL, even if an answer changes what follows it."""

from collections.abc import Iterator

import pytest

from tests.integration.proxy.frames import (
    FLUSH,
    SYNC,
    Wire,
    bind,
    client,
    describe,
    execute,
    frame,
    parse,
    query,
    words,
)
from tests.integration.proxy.stage import Stage, staged

pytestmark = pytest.mark.integration

CLOSE = frame(b"C", b"S\0")
"""Closes the unnamed statement."""


@pytest.fixture(scope="module")
def stage() -> Iterator[Stage]:
    with staged(databases={"*": {"pool_mode": "transaction", "pool_size": 2}}) as stage:
        with stage.server.connect() as connection:
            connection.execute("CREATE SCHEMA ten")
            connection.execute("CREATE TABLE ten.orders (id int)")
            connection.execute("CREATE TABLE orders (id int)")
        yield stage


def asked(name: str) -> tuple[bytes, ...]:
    return bind(name), execute(), SYNC


@pytest.mark.parametrize("reset", ["DISCARD ALL", "RESET ALL", "RESET search_path"])
def test_what_comes_behind_a_reset_has_what_the_client_came_with(stage: Stage, reset: str):
    """Npgsql begins each use of a pooled connection like that."""
    before = stage.sql("SELECT count(*) FROM ten.orders")
    for port in (stage.server.port, stage.proxy.port):
        with client(port, search_path="ten") as wire:
            wire.send(query(reset), query("INSERT INTO orders VALUES (1)"))
            assert words(wire.until_ready())[-1] == "I"
            assert words(wire.until_ready()) == ["INSERT 0 1", "I"]
    assert stage.sql("SELECT count(*) FROM ten.orders") == int(str(before)) + 2
    assert stage.sql("SELECT count(*) FROM public.orders") == 0


@pytest.mark.parametrize(
    "ahead",
    [
        (query("DEALLOCATE ALL"), parse("SELECT 2", "s"), parse("SELECT 1", "t"), *asked("t")),
        (query("DEALLOCATE ALL"), parse("SELECT 1", "t"), *asked("t")),
        (query("DEALLOCATE s"), parse("SELECT 2", "s"), *asked("s")),
        (parse("SELEC"), parse("SELECT 1", "u"), SYNC, parse("SELECT 2", "u"), *asked("u")),
        (parse("SELEC"), frame(b"C", b"Ss\0"), SYNC, *asked("s")),
    ],
)
def test_a_name_leads_where_the_answers_before_it_leave_it(stage: Stage, ahead: tuple[bytes, ...]):
    def play(wire: Wire) -> list[list[str]]:
        assert wire.ask(parse("SELECT 1", "s"), SYNC) == ["1", "I"]
        wire.send(*ahead)
        return [words(wire.until_ready()) for _ in range(2)]

    with client(stage.server.port) as direct, client(stage.proxy.port) as wire:
        assert play(wire) == play(direct)


def test_the_statement_without_a_name_is_closed_also_where_there_is_no_server(stage: Stage):
    """Postgrex closes it between two transactions."""
    for port in (stage.server.port, stage.proxy.port):
        with client(port) as wire:
            assert wire.ask(parse("SELECT 1"), *asked(""))[-1] == "I"
            assert wire.ask(CLOSE, SYNC) == ["3", "I"]
            assert wire.ask(*asked("")) == ["26000", "I"]
            wire.send(CLOSE, parse("SELECT 2"), describe(), FLUSH)
            assert [wire.next()[0] for _ in range(4)] == ["3", "1", "t", "T"]
            assert wire.ask(*asked("")) == ["2", "2", "SELECT 1", "I"]
