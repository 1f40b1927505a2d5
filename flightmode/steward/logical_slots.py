"""The duty `slots`, of each database node: logical consumers continue after a failover."""

from typing import Final, Protocol

from flightmode.model.consumers import Consumers, LogicalSlot
from flightmode.steward.duty import DutyContext
from flightmode.store import codec, keys
from flightmode.store.port import Put, Store

NAME: Final = "slots"
EVERY_S: Final = 5.0


class Server(Protocol):
    """What is asked of PostgreSQL: `postgres.logical.LogicalSlots`."""

    async def as_leader(self) -> tuple[LogicalSlot, ...]: ...

    async def as_standby(self, leader: str) -> tuple[LogicalSlot, ...]: ...

    async def unlogged(self) -> tuple[str, ...]: ...


class KeepSlots:
    """Says what there is, or what is kept here."""

    def __init__(self, cluster: str, store: Store, server: Server) -> None:
        self._cluster, self._store, self._server = cluster, store, server
        self._any = True
        """Whether the last turn had any: nobody needs to hear again that there are none."""

    async def work(self, context: DutyContext) -> None:
        """Raises PostgresError, StoreError."""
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
