"""Statements that are never replayed. Their client gets 40001, and keeps its connection."""

import pytest

from tests.integration.proxy.frames import (
    frame,
    query,
)
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    INSERTED,
    ORDER,
    READ_ORDERS,
    RETRY,
    Rig,
    say,
)

pytestmark = [pytest.mark.integration, pytest.mark.slow]


def assert_is_not_replayed(rig: Rig, statement: str) -> None:
    with rig.wire() as wire:
        assert say(wire, "BEGIN", READ_ORDERS, statement)[-1] == "T"
        rig.link.cut()
        assert say(wire, "SELECT 1") == RETRY
        assert (say(wire, "COMMIT"), rig.orders()) == (["ROLLBACK", "I"], 0)
        assert say(wire, ORDER) == INSERTED


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT setval('counter', 7)",
        "SELECT bump()",
        "COPY orders TO STDOUT",
        "CALL nothing()",
        "DO 'BEGIN END'",
        "CREATE TABLE other ()",
        "ALTER SEQUENCE counter RESTART",
        "SELECT 1; DROP TABLE closed",
        "ANALYZE orders",
        "EXPLAIN (ANALYZE, TIMING off, SUMMARY off, COSTS off) SELECT bump()",
        "SELECT pg_cancel_backend(0)",
    ],
)
def test_an_excluded_statement(rig: Rig, statement: str) -> None:
    rig.create(
        "CREATE SEQUENCE counter",
        "CREATE FUNCTION bump() RETURNS bigint LANGUAGE sql AS $$SELECT setval('counter', 7)$$",
        "CREATE PROCEDURE nothing() LANGUAGE sql AS 'SELECT 1'",
    )
    assert_is_not_replayed(rig, statement)


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT lo_import('FILE') > 0",
        "SELECT lo_export(4711, 'FILE')",
        "SELECT pg_read_file('FILE')",
        "COPY closed TO 'FILE'",
        "COPY closed TO PROGRAM 'cat >> FILE'",
    ],
)
def test_a_statement_that_uses_a_file_of_the_server(rig: Rig, statement: str) -> None:
    file = rig.base / "file"
    rig.server.sql(
        "GRANT pg_read_server_files, pg_write_server_files, pg_execute_server_program TO app",
        "GRANT EXECUTE ON FUNCTION lo_import(text), lo_export(oid, text), pg_read_file(text) TO app",
        "SELECT lo_unlink(oid) FROM pg_largeobject_metadata",
        f"COPY (SELECT 1) TO '{file}'",
    )
    rig.create("SELECT lo_from_bytea(4711, 'text')")
    assert_is_not_replayed(rig, statement.replace("FILE", str(file)))


def test_a_copy_from_the_client(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", READ_ORDERS)
        wire.send(query("COPY orders (item) FROM STDIN"))
        assert wire.next()[0] == "G"
        assert wire.ask(frame(b"d", b"jam\n"), frame(b"c")) == ["COPY 1", "T"]
        rig.link.cut()
        assert say(wire, "SELECT 1") == RETRY


@pytest.mark.parametrize("is_before", [False, True], ids=["inside", "before"])
@pytest.mark.parametrize(
    "statement",
    [
        "SELECT pg_advisory_lock(1)",
        "SELECT pg_try_advisory_lock_shared(1)",
        "CREATE TEMP TABLE scratch ()",
        "SELECT 1 AS a INTO TEMP scratch",
        "DECLARE held CURSOR WITH HOLD FOR SELECT 1",
    ],
)
def test_a_session_with_state_on_its_server(rig: Rig, statement: str, is_before: bool) -> None:
    """Its connection may end instead, because the state is gone."""
    with rig.wire() as wire:
        say(wire, *([statement, "BEGIN"] if is_before else ["BEGIN", statement]), READ_ORDERS)
        rig.link.cut()
        wire.send(query("SELECT 1"))
        assert wire.next()[0] == "E"


def test_a_listen_inside_the_transaction(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", READ_ORDERS, "LISTEN news")
        rig.link.cut()
        wire.send(query("SELECT 1"))
        assert wire.next()[0] == "E"


@pytest.mark.parametrize(("when", "answer", "orders"), [("unsent", ["40001", "I"], 0), ("answered", COMMITTED, 1)])
def test_the_outcome_of_an_excluded_transaction_is_still_exact(
    rig: Rig, when: str, answer: list[str], orders: int
) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER, "CREATE TABLE other ()")
        rig.link.lose(Loss(b"COMMIT", when))
        assert (say(wire, "COMMIT"), rig.orders(), rig.runs()) == (answer, orders, 1)


def test_a_notification_of_a_replayed_transaction_comes_once(rig: Rig) -> None:
    with rig.wire() as wire, rig.server.connect() as listener:
        listener.execute("LISTEN news")
        rig.link.lose(Loss(b"NOTIFY", "answered"))
        say(wire, "BEGIN", "NOTIFY news, 'a'", "SELECT pg_notify('news', 'b')")
        assert say(wire, "COMMIT") == COMMITTED
        rig.server.sql("NOTIFY news, 'end'")
        assert [one.payload for one in listener.notifies(stop_after=3)] == ["a", "b", "end"]
