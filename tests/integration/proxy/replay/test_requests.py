"""A token changes nothing for requests that are unusual, but valid."""

import pytest

from tests.integration.proxy.frames import FLUSH, TERMINATE, bind, execute, frame, parse, query
from tests.integration.proxy.replay.rig import COMMITTED, INSERTED, ORDER, Rig, say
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


@pytest.mark.parametrize("replay", ["off", "full"])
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
