"""The interface through which a disaster drill reaches machines, and its network implementation."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Final, Protocol

from flightmode.errors import FlightmodeError
from flightmode.model.drill import DISASTER_PATH, Result
from flightmode.operations.checks.health import status_of
from flightmode.operations.clients.requests import by_operator
from flightmode.operations.clients.ssh import remotes_of
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress import Report
from flightmode.operations.rollout.provision import Amend, provision
from flightmode.provision.desired import Wanted
from flightmode.remote.port import Remote
from flightmode.store import codec

_STORE_WITHIN_S: Final = 20.0


@dataclass(frozen=True, slots=True)
class OwnBackups:
    """What production says about its backups.  None: it does not say."""

    stanza: str | None = None
    newest_wall_s: float | None = None
    """When the newest backup began."""


class Access(Protocol):
    """Everything that a drill touches over the network.

    Only `backups` and `store` go to production.
    """

    def remotes(
        self, copy: ClusterDir, hosts: Sequence[Wanted]
    ) -> AbstractAsyncContextManager[Mapping[str, Remote]]:
        """Connect to each host.  Raises HostUnreachable, HostRefused, HostKeyChanged."""

    async def provision(
        self, copy: ClusterDir, amend: Amend, wait_s: float, report: Report
    ) -> None:
        """Set up all machines, and wait until the copy is healthy.  Raises like `provision`."""

    async def status(self, copy: ClusterDir) -> dict[str, Any]:
        """Return the copy's status.  Raises NodeUnreachable and related errors."""

    async def backups(self, production: ClusterDir) -> OwnBackups:
        """Ask production about its backups.  Raises nothing, because it may be down."""

    async def store(self, production: ClusterDir, result: Result) -> None:
        """Add the result to production's record.  Raises a FlightmodeError, or TimeoutError."""


class _OverTheNetwork:
    def remotes(
        self, copy: ClusterDir, hosts: Sequence[Wanted]
    ) -> AbstractAsyncContextManager[Mapping[str, Remote]]:
        return remotes_of(copy, hosts)

    async def provision(
        self, copy: ClusterDir, amend: Amend, wait_s: float, report: Report
    ) -> None:
        # A flight is production's affair, and the copy has none.
        await provision(
            copy, copy.machines, amend=amend, during_flight=True, wait_s=wait_s, report=report
        )

    async def status(self, copy: ClusterDir) -> dict[str, Any]:
        return await status_of(copy)

    async def backups(self, production: ClusterDir) -> OwnBackups:
        try:
            async with (
                asyncio.timeout(_STORE_WITHIN_S),
                by_operator(production, production.tls(None, None)) as cluster,
            ):
                said = (await cluster.best("/backups")).body
        except (FlightmodeError, TimeoutError):
            return OwnBackups()
        stanza = said["ancestry"][-1]["stanza"] if said.get("ancestry") else None
        return OwnBackups(stanza, max((e["began_wall_s"] for e in said["backups"]), default=None))

    async def store(self, production: ClusterDir, result: Result) -> None:
        async with (
            asyncio.timeout(_STORE_WITHIN_S),
            by_operator(production, production.tls(None, None)) as cluster,
        ):
            await cluster.post(DISASTER_PATH, codec.to_data(result))


NETWORK: Final[Access] = _OverTheNetwork()
