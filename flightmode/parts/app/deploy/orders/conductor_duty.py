"""The duty `releases`: keeps one conductor running for the open order.

Every database node runs this duty.  A node claims the order by writing its name into it and incrementing `starts`.
It then rewrites a heartbeat key while its conductor runs.  If the heartbeat stops, another node claims the order.
Each node measures that time on its own clock, so the clocks need not agree.
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

import structlog

from flightmode.errors import DeployUnfinished, StoreError
from flightmode.model.app.releases import ReleaseOrder, ReleasesRecord
from flightmode.model.text.plural import format_count
from flightmode.parts.app.deploy.rules.orders import fail_order
from flightmode.parts.app.deploy.store.archives import UploadedArchives
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.steward.duty import DutyContext
from flightmode.steward.loop import StewardClocks
from flightmode.store import keys
from flightmode.store.port import Put, StoredRecord

_log = structlog.get_logger("steward.releases")

MOST_STARTS: Final = 5
_IDLE_S: Final = 30.0
_CLEAN_EVERY_S: Final = 600.0


@dataclass(frozen=True, slots=True)
class ConductorTiming:
    """`alone_s` plus `stop_s` is less than `takeover_s`, so a conductor has ended before another node takes over."""

    poll_s: float = 1.0
    heartbeat_s: float = 3.0
    alone_s: float = 15.0
    """How long a conductor may run without a stored heartbeat."""
    stop_s: float = 2.0
    """The time between SIGTERM and SIGKILL."""
    takeover_s: float = 20.0
    without_archive_s: float = 25.0
    """Like `takeover_s`, for a node that lacks the deploy's archive."""


class ConductorDuty:
    """Starts, watches and stops this node's conductor."""

    def __init__(
        self,
        me: str,
        records: ReleaseRecords,
        archives: UploadedArchives,
        command: Sequence[str],
        clocks: StewardClocks,
        timing: ConductorTiming | None = None,
    ) -> None:
        """`command` starts a conductor, once `--order ID` is added."""
        self._me = me
        self._records = records
        self._archives = archives
        self._command = command
        self._clocks = clocks
        self._timing = timing or ConductorTiming()
        self._heartbeat_key = keys.releases_heartbeat(records.cluster)
        self._last_sign_of_life: tuple[str, int, int] | None = None
        self._last_sign_of_life_s = 0.0
        self._cleaned_s = -_CLEAN_EVERY_S
        self._ended_ids: deque[str] = deque(maxlen=100)

    async def work(self, _: DutyContext | None = None) -> None:
        """Run until cancelled.  Raises StoreError only while no conductor runs."""
        with self._records.watch_changes() as changed:
            while True:
                changed.clear()
                stored = await self._records.read()
                self._remember_ended(stored.value)
                order = stored.value.order
                if order is not None and await self._is_my_turn(order):
                    await self._claim_order(stored, order, changed)
                    continue
                await self._delete_old_archives(order)
                await _wait_for(changed, _IDLE_S if order is None else self._timing.poll_s)

    def _remember_ended(self, record: ReleasesRecord) -> None:
        ended_ids = [outcome.order.request.id for outcome in record.outcomes]
        self._ended_ids.extend([order_id for order_id in ended_ids if order_id not in self._ended_ids])

    async def _is_my_turn(self, order: ReleaseOrder) -> bool:
        """Whether the order is this node's, or is unclaimed and its archive is here, or has been abandoned."""
        lacks_archive = bool(order.holders) and self._me not in order.holders
        if order.node == self._me or (not order.node and not lacks_archive):
            return True
        heartbeat = (await self._records.store.read(self._heartbeat_key)).entries.get(self._heartbeat_key)
        sign_of_life = (order.request.id, order.starts, 0 if heartbeat is None else heartbeat.mod_revision)
        if sign_of_life != self._last_sign_of_life:
            self._last_sign_of_life = sign_of_life
            self._last_sign_of_life_s = self._clocks.now_s()
        takeover_s = self._timing.without_archive_s if lacks_archive else self._timing.takeover_s
        return self._clocks.now_s() - self._last_sign_of_life_s > takeover_s

    async def _claim_order(
        self, stored: StoredRecord[ReleasesRecord], order: ReleaseOrder, changed: asyncio.Event
    ) -> None:
        if obstacle := self._find_obstacle(order):
            _log.warning("giving up an order", order=order.request.id, why=obstacle)
            failure = DeployUnfinished(obstacle, hint="journalctl -u flightmode-steward")
            await self._records.replace(stored, fail_order(stored.value, failure, self._clocks.wall_s()))
            return
        claimed = replace(order, starts=order.starts + 1, node=self._me)
        claimed_s = self._clocks.now_s()
        if await self._records.replace(stored, replace(stored.value, order=claimed)):
            await self._run_conductor(claimed, claimed_s, changed)

    def _find_obstacle(self, order: ReleaseOrder) -> str:
        """Return why the order must be given up, or an empty text."""
        if order.request.id in self._ended_ids:
            # A signature is valid for a minute, in which the witness could replay an older record.
            return "this order has ended before, so it was not carried out again"
        if order.starts >= MOST_STARTS:
            return (
                f"the {order.request.kind} was interrupted {format_count(order.starts, 'time')}, last on "
                f"{order.node}, whose steward's log says why.\nRepair the cause, and repeat the command."
            )
        return ""

    async def _run_conductor(self, order: ReleaseOrder, claimed_s: float, changed: asyncio.Event) -> None:
        order_id = order.request.id
        _log.info("starting a conductor", order=order_id, kind=order.request.kind, start=order.starts)
        try:
            process = await asyncio.create_subprocess_exec(
                *self._command, "--order", order_id, stdin=asyncio.subprocess.DEVNULL
            )
        except OSError as failure:
            _log.warning("the conductor can't be started", order=order_id, why=str(failure))
        else:
            exited = asyncio.create_task(process.wait())
            exited.add_done_callback(lambda _: changed.set())
            try:
                await self._supervise(order, exited, claimed_s, changed)
            finally:
                await self._stop_process(process)
            _log.info("the conductor has ended", order=order_id, exit_status=process.returncode)
        record = (await self._records.read()).value
        for outcome in record.outcomes:
            if outcome.order.request.id == order_id and outcome.error is not None:
                _log.warning("an order has failed", order=order_id, code=outcome.error.code, why=outcome.error.message)
        if _is_same_start(record.order, order):
            # It has crashed.  Wait before the next start, because a cause such as a lack of memory may pass.
            await asyncio.sleep(self._timing.poll_s * order.starts)

    async def _supervise(
        self, order: ReleaseOrder, exited: asyncio.Task[int], heartbeat_s: float, changed: asyncio.Event
    ) -> None:
        """Write the heartbeat, until the conductor exits or must be stopped."""
        timing = self._timing
        while not exited.done():
            changed.clear()
            sent_s = self._clocks.now_s()
            left_s = heartbeat_s + timing.alone_s - sent_s
            if left_s <= 0:
                _log.warning("stopping the conductor, because etcd does not answer", order=order.request.id)
                return
            with suppress(StoreError, TimeoutError):
                async with asyncio.timeout(left_s):
                    open_order = (await self._records.read()).value.order
                    if open_order is None:
                        # It has stored its outcome, and may still be closing its connections.
                        await asyncio.wait({exited}, timeout=timing.stop_s)
                    if not _is_same_start(open_order, order):
                        return
                    if sent_s - heartbeat_s >= timing.heartbeat_s:
                        await self._records.store.commit((), (Put(self._heartbeat_key, self._me.encode()),))
                        heartbeat_s = sent_s
            await _wait_for(changed, timing.poll_s)

    async def _stop_process(self, process: asyncio.subprocess.Process) -> None:
        try:
            with suppress(ProcessLookupError, TimeoutError):
                process.terminate()
                async with asyncio.timeout(self._timing.stop_s):
                    await process.wait()
        finally:
            with suppress(ProcessLookupError):
                process.kill()
        await process.wait()

    async def _delete_old_archives(self, order: ReleaseOrder | None) -> None:
        if self._clocks.now_s() - self._cleaned_s < _CLEAN_EVERY_S:
            return
        self._cleaned_s = self._clocks.now_s()
        needed_digest = "" if order is None else order.request.digest
        try:
            await asyncio.to_thread(self._archives.delete_unused, needed_digest, self._clocks.wall_s())
        except OSError as failure:
            _log.warning("an old upload can't be deleted", why=str(failure))


def _is_same_start(stored: ReleaseOrder | None, claimed: ReleaseOrder) -> bool:
    if stored is None:
        return False
    return (stored.request.id, stored.starts, stored.node) == (claimed.request.id, claimed.starts, claimed.node)


async def _wait_for(event: asyncio.Event, within_s: float) -> None:
    with suppress(TimeoutError):
        async with asyncio.timeout(within_s):
            await event.wait()
