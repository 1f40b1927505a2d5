"""The interface through which commands change machines, and its network implementation."""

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
from flightmode.operations.rollout.order_keys import sign_records_again
from flightmode.operations.rollout.provision import provision
from flightmode.operations.rollout.rolling import Planner, Rolling
from flightmode.provision.desired import File, Wanted
from flightmode.provision.release.prepare import prepare
from flightmode.provision.release.wheels import NOTHING_NEW, build
from flightmode.remote.port import Remote
from flightmode.store.etcd_members import EtcdMembers


class Access(Protocol):
    """Everything outside the operator's directory that a node replacement touches."""

    async def status(self, here: ClusterDir) -> dict[str, Any]:
        """Return the status from the best informed node.

        Raises NodeUnreachable and related errors.
        """

    async def ask(self, here: ClusterDir, wish: Asking) -> None:
        """Send a request and wait for its outcome.  Raises RequestRefused, RequestUnfinished."""

    async def nobody_has_moved(self, here: ClusterDir, lost: Collection[str] = ()) -> object:
        """Check flightmode.toml against etcd's members.

        Raises RequestWrong if a node's address differs,
        or if etcd runs without a node that is not in `lost`.
        """

    def etcd(
        self, here: ClusterDir, through: Sequence[str]
    ) -> AbstractAsyncContextManager[EtcdMembers]:
        """Connect to etcd through these nodes' machines.  Raises HostUnreachable, HostRefused."""

    def remotes(
        self, here: ClusterDir, hosts: Sequence[Wanted]
    ) -> AbstractAsyncContextManager[Mapping[str, Remote]]:
        """Connect to each host.  Raises HostUnreachable, HostRefused, HostKeyChanged."""

    async def sign_records_again(self, here: ClusterDir) -> None:
        """Sign etcd's records with the first key of orders.  Raises HostUnreachable, StoreError."""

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
        """Provision the machines in `names`: all that are not lost or off.

        Raises like `provision`.

        `extra` has the etcd settings file of each joining node, which then gets its vote.
        """

    async def roll(
        self,
        here: ClusterDir,
        planner: Planner,
        *,
        lost: Collection[str],
        goes_on: Sequence[Path],
        wait_s: float,
        report: Report,
        with_app: bool = False,
        primary_last: bool = False,
    ) -> int:
        """Update one machine at a time, except those in `lost`, and return the number of steps.

        Each keeps its version of Flightmode.  The application gets its changed settings, unless
        this is part of a repair (`lost`, `goes_on`) without `with_app`.
        Raises like `Rolling` and `Rolling.all`.
        """


class _OverTheNetwork:
    """Implements `Access` with the nodes' APIs and SSH."""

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

    async def sign_records_again(self, here: ClusterDir) -> None:
        await sign_records_again(here)

    async def prepare_release(
        self, here: ClusterDir, hosts: Sequence[Wanted], report: Report
    ) -> None:
        release = await asyncio.to_thread(build)
        async with remotes_of(here, hosts) as remotes:
            roles = {each.name: each.role for each in hosts}
            await prepare(release, remotes, roles, roles, report)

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
            # The calling command has checked for a flight before its first step.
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
        with_app: bool = False,
        primary_last: bool = False,
    ) -> int:
        rolling = Rolling(
            here,
            planner,
            NOTHING_NEW,
            wait_s=wait_s,
            report=report,
            goes_on=goes_on,
            lost=lost,
            with_app=with_app or not (goes_on or lost),
        )
        return await rolling.all(primary_last=primary_last)


NETWORK: Final[Access] = _OverTheNetwork()
