"""Each database node's duty `slots`: lets logical consumers continue after a failover."""

from typing import Final, Protocol

from flightmode.model.consumers import SLOTS_DUTY, Consumers, LogicalSlot, SlotsReport
from flightmode.model.server import Run
from flightmode.model.slot_copies import next_report
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

NAME: Final = SLOTS_DUTY
EVERY_S: Final = 5.0


class Server(Protocol):
    """The slot operations that this duty needs from the local server."""

    async def as_leader(self) -> tuple[LogicalSlot, ...]: ...

    async def as_standby(self, leader: str) -> tuple[LogicalSlot, ...]: ...

    async def unlogged(self) -> tuple[str, ...]: ...


class KeepSlots:
    """Publishes the leader's logical slots.

    On a standby, syncs them and publishes the usable ones.
    """

    def __init__(self, cluster: str, store: Store, server: Server) -> None:
        self._cluster, self._store, self._server = cluster, store, server
        self._any = True
        """Whether the last round found any.  An empty list is published only once."""

    async def work(self, context: DutyContext) -> None:
        """Run one round.  Raises PostgresError, StoreError."""
        leader = context.state.leader
        slots = await (
            self._server.as_leader() if context.leads else self._server.as_standby(leader)
        )
        if context.leads and _serves(context):
            await self._report(context, slots)
        unlogged = await self._server.unlogged() if context.leads else ()
        if slots or unlogged or self._any:
            told = Consumers(context.me, context.wall_s, context.state.term, slots, unlogged)
            key = keys.slots(self._cluster, context.me)
            await self._store.commit((), (Put(key, codec.dump(told)),))
        self._any = bool(slots or unlogged)

    async def _report(self, context: DutyContext, slots: tuple[LogicalSlot, ...]) -> None:
        """Record the slots' names, and which of the last leader's are missing.  Alerts tell it."""
        before = await context.reports.report(SlotsReport, NAME)
        if before is None and not slots:
            return
        term, names = context.state.term, [slot.name for slot in slots]
        now = next_report(before or SlotsReport(term), term, names, context.wall_s)
        if now != before:
            await self._store.commit((), (Put(keys.report(self._cluster, NAME), codec.dump(now)),))


def _serves(context: DutyContext) -> bool:
    """Whether this node's promotion is over.  It may drop slots until then."""
    mine = (member for member in context.members if member.name == context.me)
    return any(each.run is Run.PRIMARY and each.term == context.state.term for each in mine)
