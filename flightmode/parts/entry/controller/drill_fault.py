"""Passes the fault of an `entry` drill from the nodes' orders to this machine's fault runner."""

import asyncio
import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import FaultRefused, FaultUnknown
from flightmode.model.entry import EntryReport, Orders
from flightmode.model.fault import Fault, FaultOrder
from flightmode.parts.drills.fault.port import Faults

_log = structlog.get_logger("entry.drill")

LOOKS_EVERY_S: Final = 600.0
"""Each look starts a process, so it is rare."""
LOOKS_AGAIN_S: Final = 30.0
"""After an obstacle, which may have ended since."""


class DrillFault:
    """Talks to the runner in the background, one request at a time."""

    def __init__(
        self, faults: Faults, now_s: Callable[[], float], wake: Callable[[], None]
    ) -> None:
        self._faults, self._now_s, self._wake = faults, now_s, wake
        self._task: asyncio.Task[None] | None = None
        self._obstacle = "its fault runner has not answered yet"
        self._looked_s = -math.inf
        self._tried = self._made = self._ended = ""

    def observe(self, report: EntryReport, orders: Orders | None) -> EntryReport:
        """Start what is due, and add the outcome so far to the report."""
        if self._task is None or self._task.done():
            self._start(orders or Orders(0))
        return replace(report, fault_obstacle=self._obstacle, fault_made=self._made)

    def _start(self, orders: Orders) -> None:
        order = orders.fault
        every_s = LOOKS_AGAIN_S if self._obstacle else LOOKS_EVERY_S
        if orders.fault_ended not in ("", self._ended):
            self._ended = orders.fault_ended
            self._task = asyncio.create_task(self._end(orders.fault_ended))
        elif order is not None and order.drill_id not in (self._tried, self._ended):
            self._tried = order.drill_id
            self._task = asyncio.create_task(self._make(order))
        elif self._now_s() - self._looked_s >= every_s:
            self._task = asyncio.create_task(self._look())

    async def _look(self) -> None:
        self._note((await self._faults.obstacles()).get(Fault.ENTRY, ""))

    async def _make(self, order: FaultOrder) -> None:
        try:
            if await self._faults.make(order):
                self._made = order.drill_id
        except (FaultRefused, FaultUnknown) as failure:
            _log.warning("a drill's fault has failed", drill=order.drill_id, why=failure.message)
            self._note(failure.message)
        else:
            self._note("")

    async def _end(self, drill_id: str) -> None:
        try:
            await self._faults.end(drill_id)
        except FaultUnknown as failure:
            _log.warning("a drill's fault ends only at its time", why=failure.message)

    def _note(self, obstacle: str) -> None:
        self._obstacle, self._looked_s = obstacle, self._now_s()
        self._wake()
