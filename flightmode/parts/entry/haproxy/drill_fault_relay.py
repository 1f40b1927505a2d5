"""Passes the fault of an `entry` drill from the nodes' orders to this machine's fault runner."""

import asyncio
import math
from collections.abc import Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import FaultRefused, FaultUnknown
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder
from flightmode.model.drills.drill_fault_interface import FaultInjector
from flightmode.model.web.entry import EntryOrders, EntryReport
from flightmode.process.background_tasks import start_reported_task

_log = structlog.get_logger("entry.drill")

LOOKS_EVERY_S: Final = 600.0
"""Each check for obstacles starts a process, so it is rare."""
LOOKS_AGAIN_S: Final = 30.0
"""After an obstacle, which may have ended since."""


class DrillFaultRelay:
    """Talks to the runner in the background, one request at a time."""

    def __init__(self, faults: FaultInjector, now_s: Callable[[], float], wake: Callable[[], None]) -> None:
        self._faults = faults
        self._now_s = now_s
        self._wake = wake
        self._task: asyncio.Task[None] | None = None
        self._obstacle = "its fault runner has not answered yet"
        self._looked_s = -math.inf
        self._tried = ""
        self._made = ""
        self._ended = ""

    def relay_and_report(self, report: EntryReport, orders: EntryOrders | None) -> EntryReport:
        """Start what is due, and add the outcome so far to the report."""
        if self._task is None or self._task.done():
            self._start_due_request(orders or EntryOrders(0))
        return replace(report, fault_obstacle=self._obstacle, fault_made=self._made)

    def _start_due_request(self, orders: EntryOrders) -> None:
        order = orders.fault
        every_s = LOOKS_AGAIN_S if self._obstacle else LOOKS_EVERY_S
        if orders.fault_ended not in ("", self._ended):
            self._ended = orders.fault_ended
            self._task = start_reported_task(self._end_fault(orders.fault_ended))
        elif order is not None and order.drill_id not in (self._tried, self._ended):
            self._tried = order.drill_id
            self._task = start_reported_task(self._inject_fault(order))
        elif self._now_s() - self._looked_s >= every_s:
            self._task = start_reported_task(self._check_obstacles())

    async def _check_obstacles(self) -> None:
        self._set_obstacle((await self._faults.find_obstacles()).get(DrillFaultKind.ENTRY, ""))

    async def _inject_fault(self, order: FaultOrder) -> None:
        try:
            if await self._faults.inject_fault(order):
                self._made = order.drill_id
        except (FaultRefused, FaultUnknown) as failure:
            _log.warning("a drill's fault has failed", drill=order.drill_id, why=failure.message)
            self._set_obstacle(failure.message)
        else:
            self._set_obstacle("")

    async def _end_fault(self, drill_id: str) -> None:
        try:
            await self._faults.end_fault(drill_id)
        except FaultUnknown as failure:
            _log.warning("a drill's fault ends only at its time", why=failure.message)

    def _set_obstacle(self, obstacle: str) -> None:
        self._obstacle = obstacle
        self._looked_s = self._now_s()
        self._wake()
