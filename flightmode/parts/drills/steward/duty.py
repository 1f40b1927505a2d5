"""Every steward's duty `drills`: takes a drill's next step, and makes the fault on its target."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog

from flightmode.errors import FaultRefused, FaultUnknown, RecordUnreadable, StoreError
from flightmode.model.cluster.audit_log import AuditEntry
from flightmode.model.drills.drill import DRILL_DUTY, WITH_FAULT, DrillRequest, DrillsRecord, RunningDrill
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder
from flightmode.model.drills.drill_fault_interface import FaultInjector
from flightmode.parts.drills.rules import cluster_snapshot as looks
from flightmode.parts.drills.rules.cluster_snapshot import DrillSnapshot
from flightmode.parts.drills.rules.state_machine import (
    ON_A_NODE,
    DrillStep,
    DrillStepInput,
    advance_drill,
    begin_next_drill,
    end_without_fault,
    is_fault_wanted,
    is_target,
)
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.steward.duty import Duty, DutyContext, DutyPlacement
from flightmode.steward.loop import StewardClocks
from flightmode.store import codec
from flightmode.store.port import StoredRecord

_log = structlog.get_logger("steward.drills")

_IDLE_S: Final = 4.0
"""Less than the steward's tick, so that no tick is skipped."""
_BUSY_S: Final = 1.0
FRESH_S: Final = 5.0
"""A steward that was held up for longer since the guard's look makes no fault."""


class DrillDuty:
    """Follows the drills.  While there is none, a round costs one read of one key.

    `ask` GETs a path from an API.  `due` returns the schedule's request, if one is due.
    `before_fault` tells this node's alerts, because the fault may cut them off from etcd.
    A drill needs a signed request.  The witness can't sign, so it follows only its own drill.
    """

    def __init__(
        self,
        me: str,
        records: DrillRecords,
        ask: Callable[[str], Awaitable[Any]],
        faults: FaultInjector,
        clocks: StewardClocks,
        due: Callable[[DrillsRecord, float], DrillRequest | None] = lambda *_: None,
        before_fault: Callable[[DrillsRecord], None] = lambda _: None,
        *,
        is_witness: bool = False,
    ) -> None:
        self._is_witness = is_witness
        self._me, self._records, self._ask = me, records, ask
        self._faults, self._clocks, self._due = faults, clocks, due
        self._before_fault, self._ended = before_fault, ""

    def duty(self) -> Duty:
        return Duty(DRILL_DUTY, DutyPlacement.EVERYWHERE, _IDLE_S, self.work)

    async def work(self, _: DutyContext) -> None:
        """Follow a drill closely.  A failover may take etcd away for a moment."""
        is_busy = await self.take_step()
        while is_busy:
            await asyncio.sleep(_BUSY_S)
            try:
                is_busy = await self.take_step()
            except StoreError as silence:
                _log.info("the drill waits for etcd", why=silence.message)

    async def take_step(self) -> bool:
        """Take one step, and return whether the next one is urgent.  Raises StoreError."""
        stored = await self._records.read()
        drill = stored.value.running
        if self._is_witness and (drill is None or not is_target(drill, self._me)):
            return False
        if drill is None:
            return await self._start_scheduled_drill(stored)
        if is_target(drill, self._me) and drill.fault_wall_s is not None:
            await self._end_unwanted_fault(stored.value, drill)
        obstacle = await self._find_fault_obstacle(drill)
        looked_s = self._clocks.now_s()
        look = await self._fetch_cluster_snapshot()
        turn = DrillStepInput(self._me, self._clocks.wall_s(), look, obstacle)
        found = advance_drill(stored.value, turn)
        if await self._lacks_signed_request(drill, found):
            found = end_without_fault(stored.value, turn, "no database node has signed its request (FM628)")
        if found.drills != stored.value and (after := await self._records.store_step(stored, found)):
            if found.result is not None:
                ended = found.result
                _log.info("a drill has ended", id=ended.id, verdict=ended.verdict, why=ended.reason)
            if found.begins and drill.plan.kind in ON_A_NODE:
                await self._inject_fault(after, drill, turn, looked_s)
        return drill.plan.kind in WITH_FAULT or drill.fault_wall_s is None or bool(found.result)

    async def _lacks_signed_request(self, drill: RunningDrill, found: DrillStep) -> bool:
        if self._is_witness or not found.begins:
            return False
        return not await self._records.has_signed_request(drill, self._clocks.wall_s())

    async def _start_scheduled_drill(self, stored: StoredRecord[DrillsRecord]) -> bool:
        wall_s = self._clocks.wall_s()
        request = self._due(stored.value, wall_s)
        if request is None:
            return False
        entry = AuditEntry(request.asked_by, f"drill {' '.join(request.kinds)}", wall_s)
        await self._records.store_step(stored, DrillStep(begin_next_drill(stored.value, request, wall_s)), entry)
        return True

    async def _fetch_cluster_snapshot(self) -> DrillSnapshot | None:
        answer = await self._ask(looks.PATH)
        try:
            return None if answer is None else codec.from_data(DrillSnapshot, answer)
        except RecordUnreadable as wrong:
            _log.warning("the look at the cluster can't be read", why=wrong.message)
            return None

    async def _find_fault_obstacle(self, drill: RunningDrill) -> str:
        if drill.fault_wall_s is not None or drill.plan.kind not in ON_A_NODE:
            return ""
        return (await self._faults.find_obstacles()).get(DrillFaultKind(drill.plan.kind), "")

    async def _inject_fault(
        self, stored: StoredRecord[DrillsRecord], drill: RunningDrill, turn: DrillStepInput, at_s: float
    ) -> None:
        """Make the fault.  Only the swap that has just succeeded leads here."""
        order = FaultOrder(DrillFaultKind(drill.plan.kind), drill.id, round(drill.plan.fault_s))
        why = f"the steward of {self._me} was held up, so the guard's look was too old"
        self._before_fault(stored.value)
        if self._clocks.now_s() - at_s <= FRESH_S:
            _log.warning("a drill makes its fault", id=drill.id, seconds=order.seconds)
            try:
                if await self._faults.inject_fault(order):
                    return
                why = f"{self._me} has had a drill with this id before"
            except FaultUnknown as doubt:
                _log.warning("the fault may or may not be active", id=drill.id, why=doubt.message)
                return
            except FaultRefused as refusal:
                why = refusal.message
        await self._records.store_step(stored, end_without_fault(stored.value, turn, why))

    async def _end_unwanted_fault(self, drills: DrillsRecord, drill: RunningDrill) -> None:
        if is_fault_wanted(drills) or self._ended == drill.id:
            return
        try:
            await self._faults.end_fault(drill.id)
        except FaultUnknown as doubt:
            _log.warning("the fault ends only at its time", id=drill.id, why=doubt.message)
        else:
            self._ended = drill.id
