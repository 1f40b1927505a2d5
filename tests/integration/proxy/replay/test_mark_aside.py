"""After a Parse and a Flush, a second connection marks a table lock. The statement waits for that."""

import socket
import struct
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.integration.proxy.frames import (
    FLUSH,
    HOST,
    SYNC,
    Wire,
    bind,
    execute,
    extended,
    fields,
    parse,
    query,
    startup,
    words,
)
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import ORDER, Rig, say
from tests.integration.proxy.stage import PATIENT_LOGINS
from tests.wait import until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]

SCHEMA = f"""
CREATE FUNCTION sneak(int) RETURNS int LANGUAGE plpgsql AS $$BEGIN {ORDER}; RETURN 1; END$$;
CREATE DOMAIN odd AS int CHECK (sneak(VALUE) = 1);
CREATE FUNCTION locker() RETURNS void LANGUAGE plpgsql AS $$BEGIN LOCK closed; {ORDER}; END$$;
"""
CREATE = "CREATE TABLE made AS SELECT nextval('runs')"
ONLY_PARSED, COMMITTED = (1, 0), (2, 1)
"""How many of the Parse and the statement have run, and how many orders are stored."""


@contextmanager
def parsed_ahead(rig: Rig, before: str = "SELECT 1", **changed: object) -> Iterator[tuple[Wire, bytes]]:
    """Yield a client whose Parse has written an order, and its cancel key."""
    rig.create(SCHEMA)
    rig.start(pool_size=1, **changed)
    with socket.create_connection((HOST, rig.proxy.port)) as connection:
        wire = Wire(connection)
        wire.send(startup(user="app"))
        key = dict(wire.until_ready())["K"]
        say(wire, before)
        wire.send(parse("SELECT '{1}'::odd[]"), FLUSH)
        while wire.next()[0] != "1":
            pass
        yield wire, key


@contextmanager
def no_second_login(rig: Rig) -> Iterator[None]:
    rig.server.sql("ALTER ROLE app CONNECTION LIMIT 1")
    try:
        yield
    finally:
        rig.server.sql("ALTER ROLE app CONNECTION LIMIT -1")


@contextmanager
def blocked_mark(rig: Rig, wire: Wire, sql: str = CREATE) -> Iterator[None]:
    """Send a statement, and keep its mark waiting."""
    with rig.server.connect() as holder, holder.transaction():
        holder.execute("LOCK pg_replication_origin IN SHARE UPDATE EXCLUSIVE MODE")
        wire.send(extended(sql))
        rig.until_backends("wait_event_type = 'Lock' AND query LIKE '%mark_table_lock()%'")
        yield


def cancel(rig: Rig, key: bytes) -> None:
    with socket.create_connection((HOST, rig.proxy.port)) as connection:
        connection.sendall(struct.pack("!II", 8 + len(key), 80877102) + key)
        assert Wire(connection).is_closed()


def effects(rig: Rig) -> tuple[int, int]:
    return rig.runs(), rig.orders()


@pytest.mark.parametrize(
    "rest",
    [extended(CREATE), query(CREATE), extended("SELECT locker()"), query(f"{CREATE}; PREPARE one AS SELECT")],
    ids=["group", "query", "function", "would_pin"],
)
def test_a_statement_does_not_run_if_the_login_for_its_mark_fails(rig: Rig, rest: bytes) -> None:
    with parsed_ahead(rig) as (wire, _), no_second_login(rig):
        wire.send(rest)
        told = wire.until_ready()
        assert (words(told), effects(rig)) == (["53300", "I"], ONLY_PARSED)
        error = fields(dict(told)["E"])
        assert 'too many connections for role "app"' in error["M"]
        assert "simple query" in error["H"]
        assert say(wire, CREATE) == ["SELECT 1", "I"]
        assert rig.orders() == 0


def test_a_statement_does_not_run_if_its_mark_gets_an_error(rig: Rig) -> None:
    with parsed_ahead(rig) as (wire, _), blocked_mark(rig, wire):
        rig.server.sql("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event_type = 'Lock'")
        assert (words(wire.until_ready()), effects(rig)) == (["57P03", "I"], ONLY_PARSED)


def test_a_shutdown_that_reaches_the_mark_first_asks_for_a_retry(rig: Rig) -> None:
    with parsed_ahead(rig) as (wire, _), blocked_mark(rig, wire):
        rig.terminate("wait_event_type = 'Lock'")
        assert (words(wire.until_ready()), effects(rig)) == (["40001", "I"], ONLY_PARSED)


def test_the_rest_of_a_group_is_skipped_if_its_mark_is_lost(rig: Rig) -> None:
    with parsed_ahead(rig) as (wire, _):
        rig.link.lose(Loss(b"mark_table_lock()", "unsent"))
        wire.send(parse(CREATE), bind(), execute(), FLUSH)
        assert words([wire.next()]) == ["40001"]
        assert (wire.ask(parse(ORDER), bind(), execute(), SYNC), effects(rig)) == (["I"], ONLY_PARSED)


def test_a_pipelined_block_without_its_mark_fails_as_a_whole(rig: Rig) -> None:
    with parsed_ahead(rig) as (wire, _), no_second_login(rig):
        wire.send(query("BEGIN; LOCK closed"), query(ORDER), query("COMMIT"), query("SELECT 1"))
        answers = [words(wire.until_ready()) for _ in range(4)]
        assert (answers[0][0], answers[3][-2:], effects(rig)) == ("53300", ["SELECT 1", "I"], ONLY_PARSED)
        assert "COMMIT" not in answers[2]


def test_a_pinned_client_is_told_why_it_is_disconnected(rig: Rig) -> None:
    with parsed_ahead(rig, "SELECT pg_advisory_lock(1)") as (wire, _), no_second_login(rig):
        wire.send(extended(CREATE))
        error = fields(wire.next()[1])
        assert (error.get("S"), error.get("C")) == ("FATAL", "53300")
        assert wire.is_closed()
        assert effects(rig) == ONLY_PARSED


@pytest.mark.parametrize(("other", "expected"), [("strict", COMMITTED), ("full", ONLY_PARSED)])
def test_a_strict_pool_needs_the_mark_only_if_another_is_full(rig: Rig, other: str, expected: tuple[int, int]) -> None:
    with parsed_ahead(rig, replay="strict", users={"other": {"replay": other}}) as (wire, _), no_second_login(rig):
        wire.ask(extended(CREATE))
        assert effects(rig) == expected


def test_by_default_a_cancel_request_leaves_a_pinned_client_connected(rig: Rig) -> None:
    with parsed_ahead(rig, "SELECT pg_advisory_lock(1)", replay="strict") as (wire, key):
        with rig.server.connect() as holder, holder.transaction():
            holder.execute("LOCK pg_replication_origin, closed IN SHARE UPDATE EXCLUSIVE MODE")
            wire.send(extended("TRUNCATE closed"))
            rig.until_backends("wait_event_type = 'Lock'")
            cancel(rig, key)
        assert words(wire.until_ready())[-2:] == ["57014", "I"]
        assert say(wire, CREATE) == ["SELECT 1", "I"]


def test_by_default_the_statement_of_a_client_that_has_left_needs_no_second_login(rig: Rig) -> None:
    with parsed_ahead(rig, replay="strict") as (wire, _), no_second_login(rig):
        wire.send(extended(CREATE))
        wire.socket.close()
        until_blocking(lambda: effects(rig), "the statement has committed", equals=COMMITTED)


def test_a_cancel_request_ends_the_wait_for_a_mark(rig: Rig) -> None:
    with parsed_ahead(rig) as (wire, key):
        with blocked_mark(rig, wire):
            cancel(rig, key)
        assert (words(wire.until_ready()), effects(rig)) == (["57014", "I"], ONLY_PARSED)
        assert say(wire, CREATE) == ["SELECT 1", "I"]


def test_the_query_timeout_ends_the_wait_for_a_mark(rig: Rig) -> None:
    with parsed_ahead(rig, times=PATIENT_LOGINS | {"query_s": 3}) as (wire, _), blocked_mark(rig, wire):
        assert (words(wire.until_ready()), effects(rig)) == (["57014", "I"], ONLY_PARSED)


def test_an_earlier_cancel_request_does_not_hit_the_statement(rig: Rig) -> None:
    with parsed_ahead(rig) as (wire, key):
        cancel(rig, key)
        assert (wire.ask(extended(CREATE))[-2:], effects(rig)) == (["SELECT 1", "I"], COMMITTED)


def test_the_statement_of_a_client_that_has_left_does_not_run_without_its_mark(rig: Rig) -> None:
    with parsed_ahead(rig) as (wire, _):
        pid = rig.value("SELECT pid FROM pg_stat_activity WHERE usename = 'app' AND backend_xid IS NOT NULL")
        with blocked_mark(rig, wire):
            wire.socket.close()
            rig.until_backends(f"pid = {pid}", 0)
            assert effects(rig) == ONLY_PARSED


@pytest.mark.parametrize("sql", [CREATE, "SELECT locker()"], ids=["ddl", "function"])
def test_a_statement_that_loses_its_server_before_its_mark_is_not_replayed(rig: Rig, sql: str) -> None:
    with parsed_ahead(rig) as (wire, _):
        with blocked_mark(rig, wire, sql):
            rig.link.cut()
        # The code depends on which of the two connections ends first.
        assert words(wire.until_ready())[0] in {"40001", "08007"}
        assert effects(rig) == ONLY_PARSED
