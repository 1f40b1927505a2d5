"""Each database node's duty `slots`: lets logical consumers continue after a failover."""

from typing import Final, Protocol

from flightmode.model.postgres.logical_slot_copy_rules import next_slots_report
from flightmode.model.postgres.logical_slots import SLOTS_DUTY, ConsumersReport, LogicalSlot, SlotsReport
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

NAME: Final = SLOTS_DUTY
EVERY_S: Final = 5.0


class LogicalSlotServer(Protocol):
    """The slot operations that this duty needs from the local server."""

    async def read_leader_slots(self) -> tuple[LogicalSlot, ...]: ...

    async def sync_slots_from_leader(self, leader: str) -> tuple[LogicalSlot, ...]: ...

    async def list_unlogged_tables(self) -> tuple[str, ...]: ...


class LogicalSlotsDuty:
    """Publishes the leader's logical slots.

    On a standby, syncs them and publishes the usable ones.
    """

    def __init__(self, cluster: str, store: Store, server: LogicalSlotServer) -> None:
        self._cluster, self._store, self._server = cluster, store, server
        self._any = True
        """Whether the last round found any.  An empty list is published only once."""

    async def work(self, context: DutyContext) -> None:
        """Run one round.  Raises PostgresError, StoreError."""
        leader = context.state.leader
        slots = await (
            self._server.read_leader_slots() if context.is_leader else self._server.sync_slots_from_leader(leader)
        )
        if context.is_leader and _is_promotion_complete(context):
            await self._publish_slot_report(context, slots)
        unlogged = await self._server.list_unlogged_tables() if context.is_leader else ()
        if slots or unlogged or self._any:
            told = ConsumersReport(context.me, context.wall_s, context.state.term, slots, unlogged)
            key = keys.logical_slots(self._cluster, context.me)
            await self._store.commit((), (Put(key, codec.dump(told)),))
        self._any = bool(slots or unlogged)

    async def _publish_slot_report(self, context: DutyContext, slots: tuple[LogicalSlot, ...]) -> None:
        """Record the slots' names, and which of the last leader's are missing.  Alerts tell it."""
        before = await context.reports.read_report(SlotsReport, NAME)
        if before is None and not slots:
            return
        term, names = context.state.term, [slot.name for slot in slots]
        now = next_slots_report(before or SlotsReport(term), term, names, context.wall_s)
        if now != before:
            await self._store.commit((), (Put(keys.duty_report(self._cluster, NAME), codec.dump(now)),))


def _is_promotion_complete(context: DutyContext) -> bool:
    """Whether this node's promotion is over.  It may drop slots until then."""
    mine = (member for member in context.members if member.name == context.me)
    return any(each.run is PostgresRunState.PRIMARY and each.term == context.state.term for each in mine)
