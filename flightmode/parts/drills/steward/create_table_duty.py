"""The leader's duty `drill-table`: creates the table of the writers when a drill is asked for."""

from collections.abc import Awaitable, Callable

from flightmode.model.drills.drill import DRILL_DUTY, WITH_FAULT, DrillsRecord
from flightmode.steward.duty import DutyContext


class DrillTableDuty:
    """Prepares the table once for each request, because a restore may have taken it away."""

    def __init__(self, create: Callable[[], Awaitable[None]]) -> None:
        self._create = create
        self._prepared = ""

    async def work(self, context: DutyContext) -> None:
        """Run one round.  Raises PostgresError, StoreError."""
        drills = await context.reports.read_report(DrillsRecord, DRILL_DUTY)
        if drills is None or drills.request is None or drills.request.id == self._prepared:
            return
        running = drills.running
        if running is not None and running.fault_wall_s is not None:
            # The writers have their table, and the cluster has better things to do.
            return
        kinds = {*drills.request.kinds, *(() if running is None else (running.plan.kind,))}
        if kinds & WITH_FAULT:
            await self._create()
            self._prepared = drills.request.id
