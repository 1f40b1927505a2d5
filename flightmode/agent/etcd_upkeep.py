"""A background task that periodically checks how full etcd is, and frees space in it."""

import asyncio
from collections.abc import Callable

import structlog

from flightmode.decide.etcd_upkeep import Chore, Task, next_task
from flightmode.errors import StoreError
from flightmode.model.etcd_space import NOT_MEASURED, StoreRoom
from flightmode.model.view import View
from flightmode.store.port import Placing, Upkeep

_log = structlog.get_logger("agent.upkeep")

LOOK_S = 10.0
_SOON_S = 1.0
"""The check interval while etcd is full.  It refuses writes then, so no standby can take over."""


class Keeper:
    """Keeps etcd below its quota.  Every node measures the space, but only one frees it."""

    def __init__(self, upkeep: Upkeep, placing: Placing) -> None:
        self._upkeep = upkeep
        self._placing = placing
        self.seen: StoreRoom = NOT_MEASURED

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
        self.seen = await self._upkeep.look()
        task = next_task(view, self.seen)
        if task is not None:
            _log.info("freeing space in etcd", chore=str(task.chore), node=task.node)
            await self._do(task)

    async def _do(self, task: Task) -> None:
        match task.chore:
            case Chore.FORGET:
                await self._upkeep.forget()
            case Chore.DEFRAGMENT:
                await self._upkeep.defragment(task.node)
            case Chore.MOVE:
                await self._placing.move(task.node)
            case Chore.REOPEN:
                await self._upkeep.reopen()
