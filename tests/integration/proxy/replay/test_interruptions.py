"""A replay meets locks, cancel requests, timeouts, a full pool, an operator or a crash."""

import os
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import asyncpg
import psycopg
import pytest

from tests.integration.proxy.frames import Wire, query, words
from tests.integration.proxy.replay.link import Loss
from tests.integration.proxy.replay.rig import (
    COMMITTED,
    INSERTED,
    ORDER,
    READ_ORDERS,
    REFUSED,
    TEA,
    Rig,
    cluster,
    say,
)
from tests.integration.proxy.stage import PATIENT_LOGINS, reloaded
from tests.wait import NEVER_S, WAIT_S, until_blocking

pytestmark = [pytest.mark.integration, pytest.mark.slow]

RAISE = "UPDATE stock SET amount = amount + 1"
AMOUNT = "SELECT amount FROM stock"
IN_GATE = "state = 'active' AND query LIKE '%gate()%'"


@pytest.fixture
def rig(rig: Rig) -> Rig:
    rig.create("CREATE TABLE stock AS SELECT 0 AS amount")
    return rig


def hold_the_replay(rig: Rig, wire: Wire) -> None:
    say(wire, "BEGIN", "SELECT gate()")
    rig.close_gate()
    rig.link.cut()
    rig.until_at_gate()


def test_a_replay_does_not_wait_for_its_own_old_backend(rig: Rig) -> None:
    with rig.wire() as wire:
        rig.link.lose(Loss(RAISE.encode(), "answered", lingers=True))
        say(wire, "BEGIN", RAISE)
        assert (say(wire, "COMMIT"), rig.value(AMOUNT)) == (COMMITTED, 1)


@pytest.mark.parametrize("last", [RAISE, "COMMIT"])
def test_a_cancel_request_ends_a_replay(rig: Rig, last: str) -> None:
    with rig.connect() as client, ThreadPoolExecutor(1) as thread:
        for statement in ("BEGIN", "SELECT gate()"):
            client.execute(statement.encode())
        rig.link.lose(Loss(last.encode(), "unsent", rig.close_gate))
        answer = thread.submit(client.execute, last.encode())
        try:
            rig.until_at_gate()
            client.cancel_safe()
            error = answer.exception(WAIT_S)
        finally:
            rig.open_gate()
        assert isinstance(error, psycopg.Error)
        assert error.sqlstate in ("57014", "40001")
        client.execute("ROLLBACK")
        assert (rig.orders(), rig.value(AMOUNT)) == (0, 0)


def test_a_write_that_is_cancelled_while_no_primary_is_known_does_not_run(rig: Rig) -> None:
    with rig.connect() as client, ThreadPoolExecutor(1) as thread:
        loss = rig.link.lose(Loss(TEA, "unsent", rig.proxy.no_primary))
        answer = thread.submit(client.execute, ORDER)
        until_blocking(lambda: loss.times, "the write is lost")
        rig.link.cut()
        client.cancel_safe()
        rig.proxy.primary("ams")
        assert isinstance(answer.exception(WAIT_S), psycopg.OperationalError)
        assert rig.runs() == 0


def test_the_replay_of_a_client_that_has_left_is_cancelled(rig: Rig) -> None:
    with rig.wire() as wire:
        hold_the_replay(rig, wire)
    until_blocking(lambda: rig.backends(IN_GATE), "the replay has ended", 30, equals=0)


def test_a_replay_that_takes_too_long_is_cancelled(rig: Rig) -> None:
    rig.start(times={"hold_for_s": 2, "server_connect_s": 2})
    with rig.wire() as wire:
        say(wire, "BEGIN", "SELECT gate()")
        rig.close_gate()
        rig.link.cut()
        assert say(wire, "SELECT 1") == ["40001", "E"]
        until_blocking(lambda: rig.backends(IN_GATE), "the replay has ended", 30, equals=0)


def test_a_client_that_waits_for_a_replay_is_not_idle(rig: Rig) -> None:
    with rig.wire() as wire:
        hold_the_replay(rig, wire)
        wire.send(query(ORDER))
        with reloaded(rig.proxy, times={"idle_in_transaction_s": 1}):
            rig.until_backends(f"{IN_GATE} AND now() - query_start > '3 s'")
        rig.open_gate()
        assert words(wire.until_ready()) == ["INSERT 0 1", "T"]


def test_a_commit_in_doubt_is_not_idle(rig: Rig) -> None:
    rig.start(times=PATIENT_LOGINS)
    with rig.wire() as wire:
        say(wire, "BEGIN", "SELECT gate()")
        rig.link.lose(Loss(b"COMMIT", "unsent", rig.close_gate))
        wire.send(query("COMMIT"))
        rig.until_at_gate()
        with reloaded(rig.proxy, times={"idle_in_transaction_s": 1}):
            rig.until_backends(f"{IN_GATE} AND now() - query_start > '3 s'")
        rig.open_gate()
        assert words(wire.until_ready()) == COMMITTED


def test_the_idle_timeout_of_the_server_is_not_undone(rig: Rig) -> None:
    with rig.wire() as wire:
        say(wire, "BEGIN", READ_ORDERS, "SET LOCAL idle_in_transaction_session_timeout = 50")
        rig.until_backends("state = 'idle in transaction'", 0)
        wire.send(query("SELECT 1"))
        assert wire.next()[0] == "E"


@pytest.mark.parametrize("state", ["idle", "running", "lone"])
def test_an_operator_who_ends_a_backend_is_not_overruled(rig: Rig, state: str) -> None:
    rig.close_gate()
    with rig.wire() as wire:
        if state == "lone":
            wire.send(query(f"{ORDER} RETURNING gate()"))
        else:
            say(wire, "BEGIN", READ_ORDERS)
        if state == "running":
            wire.send(query("SELECT gate()"))
        rig.until_at_gate(state != "idle")
        pid = rig.value("SELECT pid FROM pg_locks WHERE relation = 'orders'::regclass")
        rig.terminate(f"pid = {pid}")
        rig.until_backends(f"pid = {pid}", 0)
        rig.open_gate()
        if state == "idle":
            wire.send(query("SELECT 1"))
        kinds = iter(lambda: wire.next()[0], None)
        assert next(kind for kind in kinds if kind in "EZ") == "E"
        assert (rig.orders(), rig.runs()) == (0, state == "lone")


@pytest.mark.parametrize("pool_size", [1, 2])
def test_replays_behind_a_full_pool_do_not_wait_for_each_other(rig: Rig, pool_size: int) -> None:
    """Each server goes to a client that wants the row of the interrupted transaction."""
    rig.start(pool_size=pool_size)
    with ExitStack() as stack:
        holder, *others = (stack.enter_context(rig.wire()) for _ in range(4))
        say(holder, "BEGIN", RAISE)
        for other in others:
            other.send(query(RAISE))
        rig.until_backends("wait_event_type = 'Lock'", pool_size - 1)
        # The old backend keeps its lock until the proxy ends it, which needs a server.
        rig.link.lose(Loss(b"COMMIT", "unsent", lingers=True))
        assert say(holder, "COMMIT") == REFUSED
        assert [words(other.until_ready()) for other in others] == [["UPDATE 1", "I"]] * 3
        assert rig.value(AMOUNT) == 3


def test_two_replays_that_want_the_same_row_do_not_block_each_other(rig: Rig) -> None:
    rig.start(pool_size=2)
    with rig.wire() as holder, rig.wire() as waiter:
        say(holder, "BEGIN", RAISE)
        say(waiter, "BEGIN")
        waiter.send(query(RAISE), query("SELECT 1"))
        rig.until_backends("wait_event_type = 'Lock'")
        rig.link.cut(lingers=True)

        def finish_waiting() -> list[str]:
            waiter.until_ready()
            waiter.until_ready()
            return say(waiter, "COMMIT")

        with ThreadPoolExecutor(1) as thread:
            second = thread.submit(finish_waiting)
            first = say(holder, "COMMIT")
            assert (first, second.result(WAIT_S)) == (REFUSED, COMMITTED)
        assert rig.value(AMOUNT) == 1


@pytest.mark.parametrize("before", [["BEGIN"], []], ids=["block", "lone"])
def test_a_statement_that_crashes_the_server_runs_twice_at_most(before: list[str]) -> None:
    with cluster("15") as rig, rig.wire() as wire:

        def crash() -> None:
            sleeper = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
            ((pid,),) = until_blocking(lambda: rig.rows(sleeper), "the statement runs")
            with rig.server.connect() as bystander:
                os.kill(pid, signal.SIGKILL)
                with suppress(psycopg.OperationalError):
                    bystander.execute(f"SELECT pg_sleep({NEVER_S})".encode())

        loss = rig.link.lose(Loss(TEA, "running", crash, repeats=True))
        answer = say(wire, *before, f"{ORDER} RETURNING pg_sleep({NEVER_S})")
        assert answer[-2] in ("40001", "08007")
        assert loss.times <= 2


@pytest.mark.parametrize("is_replaying", [False, True])
def test_a_proxy_that_dies_commits_nothing(rig: Rig, is_replaying: bool) -> None:
    with rig.wire() as wire:
        if is_replaying:
            hold_the_replay(rig, wire)
            wire.send(query(ORDER), query("COMMIT"))
        else:
            say(wire, "BEGIN", ORDER)
        rig.proxy.stop()
        rig.open_gate()
        rig.until_backends("usename = 'app'", 0)
        assert rig.orders() == 0
    rig.start()
    with rig.wire() as wire:
        rig.link.lose(Loss(TEA, "unsent"))
        assert (say(wire, ORDER), rig.orders()) == (INSERTED, 1)


@pytest.mark.parametrize("when", ["unsent", "answered"])
async def test_the_reset_of_an_asyncpg_pool_is_not_in_doubt(rig: Rig, when: str) -> None:
    pool = asyncpg.create_pool(**rig.address(), database="postgres", min_size=1, max_size=1)
    async with pool:
        async with pool.acquire() as client:
            await client.execute(ORDER)
            rig.link.lose(Loss(b"pg_advisory_unlock_all", when))
        assert await pool.fetchval("SELECT count(*) FROM orders") == 1
