"""Without a failure, the client and the server see what they would on a direct connection."""

import socket
from typing import Any

import psycopg
import pytest

from bench.harness.postgres_servers import HOST
from tests.integration.proxy.frames import (
    SYNC,
    Wire,
    bind,
    client,
    execute,
    extended,
    parse,
    query,
    startup,
    words,
)
from tests.integration.proxy.replay.rig import (
    INSERTED,
    ON_SEVERAL_MAJORS,
    ORDER,
    READ_ORDERS,
    Rig,
    say,
)
from tests.integration.proxy.replay.standby_wait import (
    WAITING,
    standby_away,
)
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, ON_SEVERAL_MAJORS]

SCHEMA = """
CREATE TABLE ruled (a int); CREATE RULE r AS ON INSERT TO ruled DO ALSO SELECT NEW.a, 9;
CREATE TABLE silent (a int); CREATE RULE r AS ON INSERT TO silent DO INSTEAD NOTHING;
CREATE TABLE seats (seat int UNIQUE INITIALLY DEFERRED); INSERT INTO seats VALUES (1);
CREATE FUNCTION warn() RETURNS int LANGUAGE plpgsql AS $$BEGIN RAISE WARNING 'a'; RETURN 1; END$$
"""
QUERIES = (
    "INSERT INTO ruled VALUES (1)",
    "INSERT INTO silent VALUES (1)",
    "INSERT INTO seats VALUES (1) RETURNING seat",
    "INSERT INTO seats VALUES (1 / 0)",
    "INSERT INTO seats VALUES ($1)",
    "INSERT INTO seats VALUES (",
    "INSERT INTO orders (run) VALUES (warn()) RETURNING current_query() -- end",
    "INSERT INTO orders DEFAULT VALUES RETURNING now() = statement_timestamp()",
    "SELECT name, warn() FROM pg_cursors",
    "SELECT current_query(), now() = statement_timestamp()",
    "SELECT 1 / (20000 - n) FROM generate_series(1, 20000) AS n",
    "SELECT 1; SELECT 1 / 0; SELECT 3",
    "BEGIN; SELECT 1; ROLLBACK",
)


def ask_all(wire: Wire) -> list[object]:
    answers: list[object] = []
    for sql in QUERIES:
        wire.send(query(sql))
        answers.append(wire.until_ready())
    return answers


@pytest.mark.parametrize("level", ["notice", pytest.param("error", marks=pytest.mark.slow)])
@pytest.mark.parametrize("mode", ["strict", pytest.param("off", marks=pytest.mark.slow)])
def test_a_lone_query_gets_the_answer_of_a_direct_connection(rig: Rig, level: str, mode: str) -> None:
    rig.start(replay=mode)
    rig.create(SCHEMA)
    rig.server.sql(f"ALTER ROLE app SET client_min_messages = {level}")
    with rig.wire() as wire, client(rig.server.port, user="app") as direct:
        assert ask_all(wire) == ask_all(direct)


def test_the_server_gets_only_the_statements_of_the_client(rig: Rig) -> None:
    statements = (READ_ORDERS, ORDER, "BEGIN", READ_ORDERS, ORDER, "COMMIT")
    requests = [ask(sql) for ask in (query, extended) for sql in statements]
    rig.start(pool_size=1)
    with rig.wire() as wire:
        for _ in range(2):
            rig.until_backends("state <> 'idle'", 0)
            rig.link.sent.clear()
            for request in requests:
                wire.ask(request)
        assert rig.link.sent == b"".join(requests)


def test_no_client_gets_a_report_of_the_library(rig: Rig) -> None:
    with socket.create_connection((HOST, rig.proxy.port)) as connection:
        wire, told = Wire(connection), []
        for request in (startup(user="app"), query(ORDER), extended(ORDER), query("DISCARD ALL")):
            wire.send(request)
            told += wire.until_ready()
    assert [body for _, body in told if b"flightmode." in body] == []


@pytest.mark.slow
def test_the_server_logs_an_error_with_the_statement_of_the_client(rig: Rig) -> None:
    rig.create(SCHEMA)
    failing = ["INSERT INTO seats VALUES (1)", "SELECT 1 / 0"]
    with rig.wire() as wire:
        before = len(rig.server.log.read_text())
        assert [say(wire, sql)[-2] for sql in failing] == ["23505", "22012"]
    lines = rig.server.log.read_text()[before:].splitlines()
    assert [line.partition("STATEMENT:  ")[2] for line in lines if "STATEMENT:" in line] == failing


@pytest.mark.slow_but_first
@pytest.mark.parametrize("kind", ["unnamed", "prepared", "simple"])
def test_a_hundred_pipelined_reads_take_one_round_trip(rig: Rig, kind: str) -> None:
    """All of them reach the server while the first one waits for a lock."""
    read = {"unnamed": extended(READ_ORDERS), "prepared": bind("s") + execute() + SYNC, "simple": query(READ_ORDERS)}
    end = read[kind] if kind == "simple" else execute() + SYNC
    with rig.wire() as wire, rig.server.connect() as direct:
        wire.ask(parse(READ_ORDERS, "s"), SYNC)
        with direct.transaction():
            direct.execute("LOCK orders")
            rig.link.sent.clear()
            wire.send(read[kind] * 100)
            until_blocking(lambda: rig.link.sent.count(end), "all reads are at the server", equals=100)
        assert [words(wire.until_ready())[-3:] for _ in range(100)] == [["0", "SELECT 1", "I"]] * 100


def iterate(connection: psycopg.Connection[Any]) -> None:
    """Do what Django's `.iterator()` does in autocommit."""
    with connection.cursor("rows", withhold=True) as cursor:
        cursor.execute(READ_ORDERS)
        assert [len(cursor.fetchmany(100)) for _ in range(2)] == [1, 0]


@pytest.mark.slow
def test_an_iterator_and_a_read_take_the_round_trips_of_a_direct_connection(rig: Rig) -> None:
    counts = []
    for port in (rig.link.port, rig.start(pool_size=1).port):
        with rig.connect(port=port) as connection:
            for _ in range(2):
                rig.until_backends("state <> 'idle'", 0)
                rig.link.round_trips = 0
                iterate(connection)
                connection.execute(READ_ORDERS)
            counts.append(rig.link.round_trips)
    assert counts == [6, 6]


@pytest.mark.slow
def test_while_the_standby_is_behind_reads_answer_and_writes_wait(rig: Rig) -> None:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    with rig.connect() as reader, rig.wire() as writer:
        with standby_away(rig):
            writer.send(extended(ORDER.replace("tea", "x" * 20_000)))
            rig.until_backends(WAITING)
            rig.create(ORDER)
            iterate(reader)
            rig.create(ORDER)
            assert reader.execute("EXPLAIN TABLE orders").fetchall()
            rig.until_backends(f"{WAITING} AND now() - query_start > '4 s'")
        assert (words(writer.until_ready())[-2:], rig.orders()) == (INSERTED, 3)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["SELECT zone('{}')", "INSERT INTO zones VALUES ('{}')"])
def test_no_statement_is_shared_that_was_parsed_under_a_hidden_setting(rig: Rig, change: str) -> None:
    rig.create(
        "CREATE FUNCTION zone(text) RETURNS text LANGUAGE sql AS $$SELECT set_config('timezone', $1, true)$$",
        "CREATE TABLE zones (name text CHECK (zone(name) <> ''))",
    )
    rig.start(pool_size=1)
    with rig.connect() as one, rig.connect() as other:
        for connection, zone, epoch in [(one, "Asia/Tokyo", 54000), (other, "Europe/Berlin", 82800)]:
            with connection.transaction():
                connection.execute(change.format(zone).encode())
                found = connection.execute("SELECT extract(epoch FROM timestamptz '1970-01-02')", prepare=True)
                assert found.fetchone() == (epoch,)
