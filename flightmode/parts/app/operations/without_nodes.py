"""Lets `flightmode rollback` go on when the nodes or their etcd don't answer.

A drain only spares customers a gap.  A broken release that stays costs them more.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import TypeVar

from flightmode.errors import ConfigError, DeployUnfinished, FlightmodeError, typed
from flightmode.operations.clients.api import Cluster
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Caution
from flightmode.parts.app.operations.machines import Machines
from flightmode.parts.app.operations.traffic import OF_THE_NODES, Traffic, nodes_of

T = TypeVar("T")


class OptionalTraffic(Traffic):
    """Drains until the nodes fail once.  From then on it skips that, and says so."""

    def __init__(self, cluster: Cluster | None, machines: Machines) -> None:
        super().__init__(cluster, machines)
        self._is_skipped = False

    def skip(self, failure: FlightmodeError) -> None:
        """Ask the nodes no more."""
        self._is_skipped = True
        text = "Skipping the drains, and the check that the entries send requests."
        self._report(Caution(f"{text} Cause: {failure.message}"))

    async def refuse_without_nodes(self) -> None:
        if silence := await self._silence():
            self.skip(silence)

    async def drained_by_user(self) -> frozenset[str]:
        return await self._unless_skipped(super().drained_by_user, frozenset[str]())

    async def machines_besides(self, names: Sequence[str]) -> list[str]:
        ask = super().machines_besides
        return await self._unless_skipped(lambda: ask(names), list[str]())

    async def refuse_needless_gap(self) -> None:
        await self._unless_skipped(super().refuse_needless_gap, None)

    async def take_out(self, machine: str, *, is_up: bool, at_any_cost: bool = False) -> None:
        drain = super().take_out
        await self._unless_skipped(
            lambda: drain(machine, is_up=is_up, at_any_cost=at_any_cost), None
        )
        if self._is_skipped and is_up:
            self._gap(machine, "it could not be drained")

    async def put_back(self, machine: str, *, is_up: bool) -> str:
        undrain = super().put_back
        problem = await self._unless_skipped(lambda: undrain(machine, is_up=is_up), "")
        # The record keeps the drain, so the next deploy ends it too.
        if self._is_skipped and machine in self._machines.record.drained:
            text = f"{machine} may still be drained. When the nodes answer again, run"
            self._report(Caution(f"{text} `flightmode undrain {typed(machine)}`."))
        return problem

    async def hold(self, machine: str) -> None:
        drain = super().hold
        await self._unless_skipped(lambda: drain(machine), None)
        if self._is_skipped:
            self._not_held(machine)

    async def _unless_skipped(self, work: Callable[[], Awaitable[T]], otherwise: T) -> T:
        if self._is_skipped:
            return otherwise
        try:
            return await work()
        except OF_THE_NODES as failure:
            self.skip(failure)
        except DeployUnfinished:
            # A wait also runs out if the nodes fall silent during it.
            if (silence := await self._silence()) is None:
                raise
            self.skip(silence)
        return otherwise


@asynccontextmanager
async def optional_traffic_of(here: ClusterDir, machines: Machines) -> AsyncIterator[Traffic]:
    """Like `traffic_of`, but an unusable certificate stops nothing."""
    async with AsyncExitStack() as stack:
        try:
            traffic = OptionalTraffic(await stack.enter_async_context(nodes_of(here)), machines)
        except ConfigError as failure:
            traffic = OptionalTraffic(None, machines)
            traffic.skip(failure)
        yield traffic
