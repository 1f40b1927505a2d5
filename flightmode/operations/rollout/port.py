"""How a command that changes machines reaches the cluster: a port and its implementation."""

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, Final, Protocol

from flightmode.operations.checks.health import status_of
from flightmode.operations.checks.node_identity import nobody_has_moved
from flightmode.operations.clients.requests import Asking, by_operator, carry
from flightmode.operations.clients.ssh import etcd_through, remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Report
from flightmode.operations.rollout.provision import provision
from flightmode.operations.rollout.rolling import Planner, Rolling
from flightmode.provision.desired import File, Wanted
from flightmode.provision.release.prepare import prepare
from flightmode.provision.release.wheels import NOTHING_NEW, build
from flightmode.remote.port import Remote
from flightmode.store.etcd_members import EtcdMembers


class Access(Protocol):
    """Everything outside of the operator's directory that an exchange of machines touches."""

    async def status(self, here: ClusterDir) -> dict[str, Any]:
        """As the node that knows best has it.  Raises NodeUnreachable and its like."""

    async def ask(self, here: ClusterDir, wish: Asking) -> None:
        """Raises RequestRefused, RequestUnfinished."""

    async def nobody_has_moved(self, here: ClusterDir, lost: Collection[str] = ()) -> object:
        """Raises RequestWrong: a node is another machine by flightmode.toml than by etcd, or etcd
        goes on without one that is not `lost`."""

    def etcd(
        self, here: ClusterDir, through: Sequence[str]
    ) -> AbstractAsyncContextManager[EtcdMembers]:
        """By way of these nodes' machines.  Raises HostUnreachable, HostRefused."""

    def remotes(
        self, here: ClusterDir, hosts: Sequence[Wanted]
    ) -> AbstractAsyncContextManager[Mapping[str, Remote]]:
        """A link to each.  Raises HostUnreachable, HostRefused, HostKeyChanged."""

    async def prepare_release(
        self, here: ClusterDir, hosts: Sequence[Wanted], report: Report
    ) -> None:
        """Compile and download what these hosts will get.  Raises HostUnfit, StepFailed."""

    async def provision(
        self,
        here: ClusterDir,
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
        here: ClusterDir,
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

    async def status(self, here: ClusterDir) -> dict[str, Any]:
        return await status_of(here)

    async def ask(self, here: ClusterDir, wish: Asking) -> None:
        async with by_operator(here, here.tls(None, None)) as cluster:
            await carry(cluster, wish)

    async def nobody_has_moved(self, here: ClusterDir, lost: Collection[str] = ()) -> object:
        return await nobody_has_moved(here, lost)

    @asynccontextmanager
    async def etcd(self, here: ClusterDir, through: Sequence[str]) -> AsyncIterator[EtcdMembers]:
        async with etcd_through(here, through) as store:
            yield store.members

    def remotes(
        self, here: ClusterDir, hosts: Sequence[Wanted]
    ) -> AbstractAsyncContextManager[Mapping[str, Remote]]:
        return remotes_of(here, hosts)

    async def prepare_release(
        self, here: ClusterDir, hosts: Sequence[Wanted], report: Report
    ) -> None:
        release = await asyncio.to_thread(build)
        async with remotes_of(here, hosts) as remotes:
            await prepare(release, remotes, report)

    async def provision(
        self,
        here: ClusterDir,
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
        here: ClusterDir,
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
