"""Only the standby or the end of the backend ends a commit's wait. Until then, nobody sees its rows."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.integration.proxy.frames import SYNC, bind, client, execute, extended, frame, parse, query, words
from tests.integration.proxy.replay.rig import INSERTED, ON_SEVERAL_MAJORS, ORDER, UNKNOWN, Rig, cluster, first, say
from tests.integration.proxy.replay.standby_wait import (
    WAITING,
    assert_outlasts_a_cancel,
    await_standbys,
    await_waiter,
    cancel_wait,
    has_answer,
    standby_away,
    still_waits,
)
from tests.integration.proxy.stage import reloaded
from tests.wait import NEVER_S, WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, ON_SEVERAL_MAJORS]
slow = pytest.mark.slow

PLACE = f"CREATE PROCEDURE place() LANGUAGE plpgsql AS $$BEGIN {ORDER}; COMMIT; PERFORM pg_sleep({NEVER_S}); END$$"


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.server.sql("ALTER ROLE app SET synchronous_commit = on")
    return rig


@slow
def test_a_direct_connection_stays_as_it_is(rig: Rig) -> None:
    """So the other tests would notice a wait that has ended."""
    with client(rig.server.port, user="app") as direct, standby_away(rig):
        direct.send(query(ORDER))
        assert not cancel_wait(rig)
        assert (words(direct.until_ready()), rig.orders()) == (INSERTED, 1)


@slow
def test_a_cancelled_commit_succeeds_once_the_standby_has_it(major: str) -> None:
    with cluster(major, "fra") as rig, rig.wire(synchronous_commit="remote_apply") as wire:
        standby = rig.servers[1]
        standby.stop()
        await_standbys(rig, "*")
        wire.send(query(ORDER))
        assert (cancel_wait(rig), rig.orders(), has_answer(wire)) == (True, 0, False)
        standby.start()
        assert (words(wire.until_ready()), first(standby, "SELECT count(*) FROM orders")) == (INSERTED, 1)


def test_a_cancel_request_ends_no_wait_and_hits_no_later_statement(rig: Rig) -> None:
    with rig.connect() as connection, ThreadPoolExecutor(1) as thread:
        with standby_away(rig):
            answer = thread.submit(connection.execute, ORDER)
            pid = await_waiter(rig)
            connection.cancel_safe()
            until_blocking(lambda: rig.link.cancels, "the server has the cancel request")
            assert (still_waits(rig, pid), rig.orders(), answer.done()) == (True, 0, False)
        assert answer.result(WAIT_S).statusmessage == "INSERT 0 1"
        assert connection.execute("SELECT count(*) FROM orders").fetchall() == [(1,)]


def test_a_cancel_during_a_commit_does_not_fail_the_rest_of_its_query(rig: Rig) -> None:
    """The client would get an error for a stored row."""
    with rig.wire() as wire:
        answer = assert_outlasts_a_cancel(rig, wire, query(f"BEGIN; {ORDER}; COMMIT; SELECT 7"))
    assert answer == ["BEGIN", "INSERT 0 1", "COMMIT", "T", "7", "SELECT 1", "I"]


@slow
def test_a_cancel_before_the_commit_still_rolls_back(rig: Rig) -> None:
    rig.close_gate()
    with rig.wire() as wire:
        say(wire, ORDER)
        wire.send(query(f"{ORDER} RETURNING gate()"))
        rig.until_at_gate()
        until_blocking(
            lambda: rig.rows("SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'")
        )
        assert (words(wire.until_ready())[-2:], rig.orders()) == (["57014", "I"], 1)


@slow
def test_the_row_of_a_client_that_hangs_up_stays_hidden_and_a_retry_waits(rig: Rig) -> None:
    rig.create("CREATE UNIQUE INDEX ON orders (item)")
    with rig.wire() as again:
        with standby_away(rig):
            with rig.wire() as wire:
                wire.send(query(ORDER))
                pid = await_waiter(rig)
            until_blocking(lambda: rig.link.cancels, "the proxy has cancelled the request")
            again.send(query(f"{ORDER} ON CONFLICT DO NOTHING"))
            rig.until_backends("wait_event = 'transactionid'")
            assert (still_waits(rig, pid), rig.orders()) == (True, 0)
        assert (words(again.until_ready()), rig.orders()) == (["INSERT 0 0", "I"], 1)


@slow
@pytest.mark.parametrize(("sql", "answer"), [(ORDER, INSERTED), ("CALL place()", ["57014", "I"])], ids=["lone", "call"])
def test_a_timeout_of_the_server_ends_no_wait(rig: Rig, major: str, sql: str, answer: list[str]) -> None:
    rig.create(PLACE)
    names = ["statement_timeout", *["transaction_timeout"] * (major != "15" and sql == ORDER)]
    for stored, name in enumerate(names):
        with rig.wire(options=f"-c {name}=2s") as wire:
            with standby_away(rig):
                wire.send(query(sql))
                rig.until_backends(f"{WAITING} AND now() - query_start > '2.5 s'")
                assert (still_waits(rig, await_waiter(rig)), rig.orders()) == (True, stored)
            assert (words(wire.until_ready()), rig.orders()) == (answer, stored + 1)


@slow
def test_a_timeout_at_the_very_end_of_a_statement_skips_no_wait(rig: Rig) -> None:
    """Nothing looks for a cancel between the long computation and the commit."""
    write = f"{ORDER} RETURNING sha512(convert_to(current_setting('app.long'), 'UTF8')) IS NULL"
    long = "SELECT set_config('app.long', repeat('x', 50000000), false) IS NULL"
    with rig.wire() as wire, standby_away(rig):
        say(wire, long, "BEGIN", write, "ROLLBACK", "SET statement_timeout = '100ms'")
        wire.send(query(write))
        until_blocking(lambda: has_answer(wire) or rig.backends(WAITING), "the statement has ended")
        assert rig.orders() == 0
        if not rig.backends(WAITING):
            assert words(wire.until_ready())[-2:] == ["57014", "I"]


@slow
def test_a_procedure_gets_its_cancel_after_the_wait(rig: Rig) -> None:
    rig.create(PLACE)
    with rig.wire() as wire:
        for ask in (query, extended):
            assert assert_outlasts_a_cancel(rig, wire, ask("CALL place()"))[-2:] == ["57014", "I"]


@slow
@pytest.mark.parametrize("end", ["COMMIT", "ROLLBACK"])
def test_each_step_of_a_two_phase_commit_outlasts_a_cancel(rig: Rig, end: str) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", ORDER)
        for step in ("PREPARE TRANSACTION", f"{end} PREPARED"):
            with standby_away(rig):
                wire.send(query(f"{step} 'p'"))
                assert (cancel_wait(rig), rig.orders()) == (True, 0)
            assert words(wire.until_ready()) == [step, "I"]
    assert rig.orders() == (end == "COMMIT")


@slow
def test_a_terminated_commit_is_visible_but_no_success_without_the_standby(rig: Rig) -> None:
    rig.start(times={"hold_for_s": 3, "server_connect_s": 3})
    with rig.wire() as wire, standby_away(rig):
        wire.send(query(ORDER))
        rig.terminate(f"pid = {await_waiter(rig)}")
        told = next(each for each in iter(wire.next, None) if each[0] != "N")
        assert words([told]) in (["08007"], ["57P01"])
        until_blocking(rig.orders, "the row is visible", equals=1)


@slow
def test_a_fast_shutdown_does_not_wait_for_the_standby(major: str) -> None:
    with cluster(major) as rig, rig.wire(synchronous_commit="on") as wire:
        await_standbys(rig, "nobody")
        wire.send(query(ORDER))
        assert cancel_wait(rig)
        rig.server.stop()
        assert "database system is shut down" in rig.server.log.read_text()


@slow
def test_the_query_timeout_gives_08007_and_the_server_stays_counted(rig: Rig) -> None:
    rig.start(pool_size=1)
    with rig.wire() as wire, rig.wire() as other:
        with standby_away(rig):
            wire.send(query(ORDER))
            pid = await_waiter(rig)
            with reloaded(rig.proxy, times={"query_s": 1}):
                assert words([wire.next()]) == UNKNOWN[:1]
            other.send(query("SELECT count(*) FROM orders"))
            later = rig.value("SELECT (now() + '7 s')::text")
            rig.until_backends(f"pid = {pid} AND now() > '{later}'")
            assert (still_waits(rig, pid), rig.orders()) == (True, 0)
            assert rig.backends("usename = 'app'") == 1
        assert words(other.until_ready()) == ["T", "1", "SELECT 1", "I"]


@slow
@pytest.mark.parametrize("kind", ["UNLOGGED", "TEMP"])
def test_a_write_without_wal_needs_no_standby(rig: Rig, kind: str) -> None:
    with rig.wire() as wire:
        say(wire, f"CREATE {kind} TABLE scratch (n int)", "INSERT INTO scratch VALUES (1)")
        with standby_away(rig):
            assert say(wire, "INSERT INTO scratch VALUES (2)") == INSERTED


def test_an_earlier_flush_lets_no_row_out_before_its_commit(rig: Rig) -> None:
    with rig.wire() as wire:
        with standby_away(rig):
            wire.send(parse(f"{ORDER} RETURNING 7"), frame(b"H"), bind(), execute(), SYNC)
            assert words([wire.next()]) == ["1"]
            assert cancel_wait(rig)
            assert not has_answer(wire)
        assert wire.ask() == ["2", "7", *INSERTED]
