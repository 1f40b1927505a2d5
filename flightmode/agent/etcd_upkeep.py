"""A background task that periodically checks how full etcd is, and frees space in it."""

import asyncio
from collections.abc import Callable

import structlog

from flightmode.decide.etcd_upkeep import EtcdChore, EtcdUpkeepTask, next_upkeep_task
from flightmode.errors import StoreError
from flightmode.model.cluster.etcd_space import NOT_MEASURED, EtcdSpace
from flightmode.model.cluster.view import View
from flightmode.store.port import StoreLeaderPlacement, StoreMaintenance

_log = structlog.get_logger("agent.upkeep")

LOOK_S = 10.0
_SOON_S = 1.0
"""The check interval while etcd is full.  It refuses writes then, so no standby can take over."""


class EtcdSpaceKeeper:
    """Keeps etcd below its quota.  Every node measures the space, but only one frees it."""

    def __init__(self, upkeep: StoreMaintenance, placing: StoreLeaderPlacement) -> None:
        self._upkeep = upkeep
        self._placing = placing
        self.seen: EtcdSpace = NOT_MEASURED

    async def run(self, last_view: Callable[[], View | None]) -> None:
        """Call `step` periodically until cancelled.  Each task ends before the next one starts."""
        while True:
            await asyncio.sleep(_SOON_S if self.seen.full else LOOK_S)
            view = last_view()
            if view is None:
                continue
            try:
                await self.step(view)
            except StoreError as failure:
                _log.info("could not check or free space in etcd", why=str(failure))

    async def step(self, view: View) -> None:
        """Measure etcd's space, and run the task that is due, if any.  Raises StoreError."""
        self.seen = await self._upkeep.measure_sizes()
        task = next_upkeep_task(view, self.seen)
        if task is not None:
            _log.info("freeing space in etcd", chore=str(task.chore), node=task.node)
            await self._run_task(task)

    async def _run_task(self, task: EtcdUpkeepTask) -> None:
        match task.chore:
            case EtcdChore.FORGET:
                await self._upkeep.compact()
            case EtcdChore.DEFRAGMENT:
                await self._upkeep.defragment(task.node)
            case EtcdChore.MOVE:
                await self._placing.move_leader(task.node)
            case EtcdChore.REOPEN:
                await self._upkeep.clear_quota_alarms()
