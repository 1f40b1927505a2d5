"""The proxy changes nothing for requests that are unusual, but valid."""

import pytest

from tests.integration.proxy.frames import (
    FLUSH,
    SYNC,
    TERMINATE,
    bind,
    execute,
    extended,
    frame,
    parse,
    query,
    words,
)
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    INSERTED,
    ORDER,
    READ_ORDERS,
    Rig,
    say,
)
from tests.wait import until_blocking

pytestmark = pytest.mark.slow

BEFORE = {
    "close": frame(b"C", b"Pportal\0"),
    "flush": FLUSH,
    "parse": parse("SELECT 1", "one"),
    "write": parse("DELETE FROM closed") + bind() + execute(),
}


@pytest.mark.parametrize("in_block", [True, False])
@pytest.mark.parametrize("before", BEFORE)
def test_a_query_may_follow_an_extended_message(rig: Rig, before: str, in_block: bool) -> None:
    with rig.wire() as wire:
        say(wire, "SELECT 1", *(("BEGIN", ORDER) if in_block else ()))
        answer = wire.ask(BEFORE[before], query("COMMIT" if in_block else ORDER))
        assert answer[-2:] == (COMMITTED if in_block else INSERTED)
        assert say(wire, "SELECT 7") == ["T", "7", "SELECT 1", "I"]
    assert rig.orders() == 1


@pytest.mark.parametrize("replay", ["off", "strict"])
def test_writes_of_a_client_that_leaves_at_once_are_done(rig: Rig, replay: str) -> None:
    rig.start(replay=replay)
    with rig.wire() as wire:
        say(wire, "SELECT 1", "SELECT 2")
        wire.send(*[query(ORDER)] * 5, TERMINATE)
    until_blocking(rig.orders, "all orders are written", equals=5)


BEHIND = {"terminate": TERMINATE, "request": query(ORDER), "backlog": query("") * 10000}


@pytest.mark.parametrize("behind", BEHIND)
@pytest.mark.parametrize("sql", [ORDER, f"BEGIN; {ORDER}", f"BEGIN; {ORDER}; COMMIT"], ids=["alone", "open", "block"])
def test_the_blocked_write_of_a_client_that_has_left_is_cancelled(rig: Rig, sql: str, behind: str) -> None:
    with rig.server.connect() as direct, direct.transaction():
        direct.execute("LOCK orders")
        with rig.wire() as wire:
            wire.send(query(sql))
            rig.until_backends("wait_event_type = 'Lock'")
            wire.send(BEHIND[behind])
        rig.until_backends("wait_event_type = 'Lock'", 0)
    assert rig.orders() == 0


def test_each_write_of_a_client_that_has_left_gets_its_own_time(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "SELECT 1", "SELECT 2")
        wire.send(*[query(f"{ORDER} RETURNING pg_sleep(1.5)")] * 5, TERMINATE)
    until_blocking(rig.orders, "all orders are written", equals=5)


@pytest.mark.parametrize("behind", [b"", TERMINATE, query("SELECT 2")], ids=["nothing", "terminate", "read"])
@pytest.mark.parametrize("before", [b"", parse("BEGIN") + bind() + execute()], ids=["alone", "in_block"])
def test_the_read_of_a_client_that_has_left_is_cancelled(rig: Rig, before: bytes, behind: bytes) -> None:
    with rig.server.connect() as direct, direct.transaction():
        direct.execute("LOCK orders")
        with rig.wire() as wire:
            wire.send(before, extended("TABLE orders"))
            rig.until_backends("wait_event_type = 'Lock'")
            wire.send(behind)
        rig.until_backends("wait_event_type = 'Lock'", 0)


def test_a_write_behind_a_read_runs_although_its_client_has_left(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, ORDER, READ_ORDERS)
        wire.send(query(READ_ORDERS), query(ORDER), TERMINATE)
    until_blocking(rig.orders, "the write has run", equals=2)


def test_a_read_ends_in_step_behind_a_long_row_of_its_group(rig: Rig) -> None:
    """The server keeps the end of that row in its buffer until the Sync."""
    with rig.wire() as wire:
        wire.send(parse("SELECT rpad('', 300000, 'x')"), bind(), execute())
        assert [wire.next()[0], wire.next()[0]] == ["1", "2"]
        while len(wire.unread) < 200000:
            wire.unread += wire.socket.recv(65536)
        wire.send(SYNC)
        assert words(wire.until_ready()) == ["x" * 300000, "SELECT 1", "I"]


def test_a_setting_takes_no_snapshot(rig: Rig) -> None:
    with rig.connect() as other, rig.wire() as wire:
        other.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; {ORDER}".encode())
        say(
            wire,
            "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL SERIALIZABLE, READ_ORDERS ONLY, DEFERRABLE",
        )
        assert wire.ask(extended("SET work_mem = '5MB'")) == ["1", "2", "SET", "I"]


def test_a_group_that_has_begun_goes_on_behind_a_slow_commit(rig: Rig) -> None:
    waits = "SELECT FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
    with rig.wire() as wire:
        wire.send(query(f"{ORDER} RETURNING pg_sleep(1)"), parse("SELECT 2"))
        is_late = "clock_timestamp() > query_start + '300 ms'"
        until_blocking(lambda: rig.rows(f"{waits} AND {is_late}"), "the write is slow")
        wire.send(bind(), execute(), SYNC)
        assert words(wire.until_ready())[-2:] == ["INSERT 0 1", "I"]
        assert words(wire.until_ready())[-2:] == ["SELECT 1", "I"]
