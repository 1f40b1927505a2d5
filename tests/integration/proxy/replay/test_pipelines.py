"""A request that arrives in parts, or between others, is told the truth too."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.proxy.frames import FLUSH, SYNC, bind, execute, extended, parse, query, words
from tests.integration.proxy.replay.link import Loss, all_but_ready
from tests.integration.proxy.replay.rig import COMMITTED, ORDER, READ_ORDERS, Rig, say
from tests.integration.proxy.replay.standby_wait import await_waiter, has_answer, standby_away
from tests.wait import WAIT_S, until_blocking

pytestmark = pytest.mark.integration
slow = pytest.mark.slow

RETURNING = extended(f"{ORDER} RETURNING id")
AROUND = {
    "read_behind": RETURNING + extended("SELECT 1"),
    "setting_before": parse("SET work_mem = '5MB'") + bind() + execute() + RETURNING,
}


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    return rig


def test_a_commit_is_found_although_others_wrote_before_its_sync(rig: Rig) -> None:
    with rig.wire() as wire, rig.wire() as other:
        say(wire, "BEGIN", ORDER)
        wire.send(parse("COMMIT"), bind(), execute())
        until_blocking(rig.orders, "it has committed", equals=1)
        say(other, ORDER, ORDER)
        rig.link.lose(Loss(SYNC, "unsent"))
        assert wire.ask(SYNC) == ["1", "2", *COMMITTED]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("around", AROUND)
def test_no_row_or_tag_arrives_before_its_commit(rig: Rig, around: str) -> None:
    with rig.wire() as wire, rig.wire() as other:
        say(wire, "SELECT 1")
        with standby_away(rig):
            wire.send(AROUND[around])
            await_waiter(rig)
            # The proxy has the rows by the time it has served this.
            say(other, READ_ORDERS, READ_ORDERS)
            assert not has_answer(wire)
        assert words(wire.until_ready())[-3:] == ["1", "INSERT 0 1", "I"]


@slow
def test_a_long_executemany_gets_its_outcome(rig: Rig) -> None:
    """The server answers its first rows before the Sync is sent."""
    with rig.connect() as connection, ThreadPoolExecutor(1) as thread:
        with standby_away(rig):
            done = thread.submit(connection.cursor().executemany, "INSERT INTO orders (run) VALUES (%s)", [[1]] * 1500)
            await_waiter(rig)
            with rig.wire() as other:
                say(other, READ_ORDERS)
            rig.link.cut()
        done.result(WAIT_S)
    assert rig.orders() == 1500


@slow
def test_a_begin_that_has_its_tag_does_not_end_in_autocommit(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "SELECT 1")
        rig.link.lose(Loss(b"BEGIN\0", "answered", passes=all_but_ready))
        assert wire.ask(parse("BEGIN"), bind(), execute(), FLUSH, SYNC) == ["1", "2", "BEGIN", "40001", "E"]
        assert (say(wire, ORDER), rig.orders()) == (["25P02", "E"], 0)


@slow
def test_a_hidden_write_before_a_begin_is_not_called_rolled_back(rig: Rig) -> None:
    rig.create(f"CREATE FUNCTION place() RETURNS int LANGUAGE sql AS $${ORDER} RETURNING 1$$")
    rig.create("CREATE VIEW placed AS SELECT place(), rpad('', 9000)")
    with rig.wire() as wire:
        say(wire, "SELECT 1")
        rig.link.lose(Loss(b"TABLE placed", "answered", passes=lambda answer: answer[: answer.index(b"C\0\0\0")]))
        assert wire.ask(query("TABLE placed"), query("BEGIN"))[-2:] == ["08007", "E"]
    assert rig.orders() == 1


@slow
def test_a_lost_backend_that_works_is_cancelled_and_not_ended(rig: Rig) -> None:
    """It may be about to wait for the standby. Its end would then show its rows too early."""
    before = len(rig.server.log.read_text())
    rig.close_gate()
    with rig.wire() as wire:
        rig.link.lose(Loss(b"RETURNING gate()", "running", then=rig.until_at_gate, lingers=True))
        wire.send(query(f"{ORDER} RETURNING gate()"))
        until_blocking(rig.runs, "it runs again", equals=2)
        rig.open_gate()
        assert (words(wire.until_ready()), rig.orders()) == (["T", "1", "INSERT 0 1", "I"], 1)
    assert "canceling statement due to user request" in rig.server.log.read_text()[before:]
