"""Each database node's duty `slots`: lets logical consumers continue after a failover."""

from typing import Final, Protocol

from flightmode.model.consumers import Consumers, LogicalSlot
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

NAME: Final = "slots"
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
        unlogged = await self._server.unlogged() if context.leads else ()
        if slots or unlogged or self._any:
            told = Consumers(context.me, context.wall_s, context.state.term, slots, unlogged)
            key = keys.slots(self._cluster, context.me)
            await self._store.commit((), (Put(key, codec.dump(told)),))
        self._any = bool(slots or unlogged)
