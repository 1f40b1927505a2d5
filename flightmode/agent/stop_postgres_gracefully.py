"""A planned stop of PostgreSQL that cannot hang (S5).

If clients should not notice the stop, the proxies are told first. They start no new transactions,
and open transactions get a moment to finish. That moment begins when the proxies have confirmed the
notice, and it ends as soon as no transaction is open.

A fast shutdown can wait forever for a walsender or the archiver. After `patience_s` the walsenders
are terminated, and after another `patience_s` PostgreSQL is stopped as the fence would stop it. The
connection of the node that takes over stays open while it makes progress, because that node needs
the last of the WAL.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

import structlog

from flightmode.agent.clock import Clock
from flightmode.agent.stop_notice_tracker import StopNotice
from flightmode.errors import AgentError, FenceUnreachable, PostgresError
from flightmode.fence.port import Fence
from flightmode.model.cluster.action import Sending, StopPostgres
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.postgres.port import Postgres

_log = structlog.get_logger("agent.stopping")

_POLL_S = 0.003
_KILLED_AFTER_S = 5.0
_SENDS_S = 0.1
"""The interval between two checks of the WAL position of the node that takes over."""


class PostgresNotStopped(AgentError):
    """PostgreSQL could not be stopped."""

    code = "FM623"
    hint = "flightmode logs --postgres"


async def stop_postgres(
    action: StopPostgres,
    postgres: Postgres,
    fence: Fence,
    clock: Clock,
    position_of: Callable[[str], Lsn] = lambda _: NOWHERE,
    notice: StopNotice | None = None,
    last: Callable[[], Awaitable[None]] | None = None,
    dismiss_witness: Callable[[], None] | None = None,
) -> None:
    """Stop PostgreSQL, and wait until all its processes have exited.  Raises NotStopped.

    `position_of`: returns the LSN that a node last reported.  Only a switchover uses it.
    `notice`: tells whether the proxies know that this primary is about to stop.
    `last`: runs when the clients' transactions have ended.  If it raises, PostgreSQL keeps running.
    `dismiss_witness`: makes the sender of WAL leave.  Until the signal, commits may wait for it.
    """
    if not action.fast:
        await _stop_or_kill(fence, clock, "immediate", _KILLED_AFTER_S)
        return
    if action.settle_s > 0:
        await _let_transactions_finish(postgres, action, notice)
    if last is not None:
        await last()
    if dismiss_witness is not None:
        dismiss_witness()
    if await _stop_with_timeout(fence, clock, "fast", action.patience_s):
        return
    if action.sending is not None:
        there = _SwitchoverTarget(action.sending, action.patience_s, position_of)
        if await there.wait_for_last_wal(postgres, fence, clock):
            return
    await postgres.end_walsenders(())
    if await _stop_with_timeout(fence, clock, "fast", action.patience_s):
        return
    await _stop_or_kill(fence, clock, "immediate", _KILLED_AFTER_S)


class _SwitchoverTarget:
    """Watches the node that takes over while it receives the last of the WAL."""

    def __init__(self, sending: Sending, patience_s: float, position_of: Callable[[str], Lsn]) -> None:
        self._sending, self._patience_s, self._position_of = sending, patience_s, position_of

    async def wait_for_last_wal(self, postgres: Postgres, fence: Fence, clock: Clock) -> bool:
        """Keep only the target's walsender, and wait for PostgreSQL to exit.  True if it did.

        Returns False if that walsender is gone, or if the transfer stalls or takes too long.
        """
        sending, began_s = self._sending, clock.now_s()
        at, moved_s = self._position_of(sending.to), began_s
        while await postgres.end_walsenders((sending.pid,)):
            if await _wait_for_exit(fence, clock, _SENDS_S):
                return True
            now_s, position = clock.now_s(), self._position_of(sending.to)
            # Until the shutdown checkpoint is written there may be nothing to send: no stall.
            if position > at or not await postgres.has_shutdown_checkpoint():
                at, moved_s = position, now_s
            if now_s - moved_s >= self._patience_s or now_s - began_s >= sending.most_s:
                return False
        return False


async def _let_transactions_finish(postgres: Postgres, action: StopPostgres, notice: StopNotice | None) -> None:
    if notice is not None:
        await notice.wait_for_confirmations()
        if action.on_the_way_s:
            await notice.wait_for_idle_proxies(action.on_the_way_s)
    try:
        await postgres.wait_for_transactions(action.settle_s, lambda: notice is not None and notice.are_proxies_idle())
    except PostgresError as failure:
        # An unresponsive server must still be stopped.
        _log.info("not waiting for clients", why=str(failure))


async def _stop_or_kill(fence: Fence, clock: Clock, mode: str, patience_s: float) -> None:
    if await _stop_with_timeout(fence, clock, mode, patience_s):
        return
    await fence.kill_postgres()
    if not await _wait_for_exit(fence, clock, _KILLED_AFTER_S):
        raise PostgresNotStopped("PostgreSQL does not exit, even after SIGKILL: is its disk stalled?")


async def _stop_with_timeout(fence: Fence, clock: Clock, mode: str, patience_s: float) -> bool:
    status = await fence.status()
    if status.running:
        await fence.stop_postgres(mode)
    return await _wait_for_exit(fence, clock, patience_s)


async def _wait_for_exit(fence: Fence, clock: Clock, patience_s: float) -> bool:
    """Wait up to `patience_s` for the fence to confirm that all of PostgreSQL has exited.

    A missed answer confirms nothing, but does not end the wait: the stop is under way, and only
    this job will finish it.  If the fence stays unreachable, the next step fails.
    """
    until_s = clock.now_s() + patience_s
    while True:
        with suppress(FenceUnreachable):
            status = await fence.status()
            if not status.running and status.tree_empty:
                return True
        if clock.now_s() >= until_s:
            return False
        await asyncio.sleep(_POLL_S)
