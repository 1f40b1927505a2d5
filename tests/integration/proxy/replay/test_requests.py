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
