"""How a command that changes machines reaches the cluster: a port and its implementation."""

from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, Final, Protocol

from flightmode.operations.addresses import nobody_has_moved
from flightmode.operations.ask import Asking, by_operator, carry
from flightmode.operations.health import status_of
from flightmode.operations.links import etcd_through, remotes_of
from flightmode.operations.place import Place
from flightmode.operations.progress import Report
from flightmode.operations.provision import provision
from flightmode.operations.rolling import Planner, Rolling
from flightmode.provision.wanted import File, Wanted
from flightmode.provision.wheels import NOTHING_NEW
from flightmode.remote.port import Remote
from flightmode.store.etcd_members import EtcdMembers


class Access(Protocol):
    """Everything outside of the operator's directory that an exchange of machines touches."""

    async def status(self, here: Place) -> dict[str, Any]:
        """As the node that knows best has it.  Raises NodeUnreachable and its like."""

    async def ask(self, here: Place, wish: Asking) -> None:
        """Raises RequestRefused, RequestUnfinished."""

    async def nobody_has_moved(self, here: Place, lost: Collection[str] = ()) -> object:
        """Raises RequestWrong: a node is another machine by flightmode.toml than by etcd, or etcd
        goes on without one that is not `lost`."""

    def etcd(self, here: Place, through: Sequence[str]) -> AbstractAsyncContextManager[EtcdMembers]:
        """By way of these nodes' machines.  Raises HostUnreachable, HostRefused."""

    def remotes(
        self, here: Place, hosts: Sequence[Wanted]
    ) -> AbstractAsyncContextManager[Mapping[str, Remote]]:
        """A link to each.  Raises HostUnreachable, HostRefused, HostKeyChanged."""

    async def provision(
        self,
        here: Place,
        names: list[str],
        *,
        extra: Mapping[str, tuple[File, ...]],
        wait_s: float,
        report: Report,
    ) -> None:
        """`names`: all machines but those that are lost, or off.  `extra`: the file for etcd of who
        comes, and gets its vote.  Raises what `provision` documents."""

    async def roll(
        self,
        here: Place,
        planner: Planner,
        *,
        lost: Collection[str],
        goes_on: Sequence[Path],
        wait_s: float,
        report: Report,
    ) -> int:
        """Every machine but the `lost` ones has its turn, and keeps its Flightmode; how many steps
        that took.  Raises what `Rolling` and its `all` document."""


class _OverTheNetwork:
    """The nodes' APIs, and SSH."""

    async def status(self, here: Place) -> dict[str, Any]:
        return await status_of(here)

    async def ask(self, here: Place, wish: Asking) -> None:
        async with by_operator(here, here.tls(None, None)) as cluster:
            await carry(cluster, wish)

    async def nobody_has_moved(self, here: Place, lost: Collection[str] = ()) -> object:
        return await nobody_has_moved(here, lost)

    @asynccontextmanager
    async def etcd(self, here: Place, through: Sequence[str]) -> AsyncIterator[EtcdMembers]:
        async with etcd_through(here, through) as store:
            yield store.members

    def remotes(
        self, here: Place, hosts: Sequence[Wanted]
    ) -> AbstractAsyncContextManager[Mapping[str, Remote]]:
        return remotes_of(here, hosts)

    async def provision(
        self,
        here: Place,
        names: list[str],
        *,
        extra: Mapping[str, tuple[File, ...]],
        wait_s: float,
        report: Report,
    ) -> None:
        await provision(
            here,
            names,
            extra=extra,
            lost=here.config.nodes.keys() - {*names},
            # The verb that this is a part of has asked before its first step.
            during_flight=True,
            wait_s=wait_s,
            report=report,
        )

    async def roll(
        self,
        here: Place,
        planner: Planner,
        *,
        lost: Collection[str],
        goes_on: Sequence[Path],
        wait_s: float,
        report: Report,
    ) -> int:
        rolling = Rolling(
            here, planner, NOTHING_NEW, wait_s=wait_s, report=report, goes_on=goes_on, lost=lost
        )
        return await rolling.all(primary_last=False)


NETWORK: Final[Access] = _OverTheNetwork()
