"""The interface through which a disaster drill reaches machines, and its network implementation."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Final, Protocol

from flightmode.errors import FlightmodeError
from flightmode.model.drills.drill import DISASTER_PATH, DrillResultRecord
from flightmode.model.monitoring.status import Status
from flightmode.operations.checks.cluster_health import fetch_status
from flightmode.operations.clients.ssh import connect_to_hosts
from flightmode.operations.clients.submit_and_await_request import operator_client
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.operations.local.progress_events import Report
from flightmode.operations.rollout.provision import Amend, provision
from flightmode.provision.desired.desired_state import DesiredHost
from flightmode.remote.port import RemoteHost
from flightmode.store import codec

_STORE_WITHIN_S: Final = 20.0


@dataclass(frozen=True, slots=True)
class ProductionBackups:
    """What production says about its backups.  None: it does not say."""

    stanza: str | None = None
    newest_wall_s: float | None = None
    """When the newest backup began."""
    system_identifier: str | None = None


class DisasterDrillAccess(Protocol):
    """Everything that a drill touches over the network.

    Only `fetch_backup_info` and `store_result` go to production.
    """

    def connect_to_hosts(
        self, copy: ClusterDir, hosts: Sequence[DesiredHost]
    ) -> AbstractAsyncContextManager[Mapping[str, RemoteHost]]:
        """Connect to each host.  Raises HostUnreachable, HostRefused, HostKeyChanged."""

    async def provision_copy(self, copy: ClusterDir, amend: Amend, wait_s: float, report: Report) -> None:
        """Set up all machines, and wait until the copy is healthy.  Raises like `provision_copy`."""

    async def fetch_copy_status(self, copy: ClusterDir) -> Status:
        """Return the copy's status.  Raises NodeUnreachable and related errors."""

    async def fetch_backup_info(self, production: ClusterDir) -> ProductionBackups:
        """Ask production about its backups.  Raises nothing, because it may be down."""

    async def store_result(self, production: ClusterDir, result: DrillResultRecord) -> None:
        """Add the result to production's record.  Raises a FlightmodeError, or TimeoutError."""


class _NetworkDrillAccess:
    def connect_to_hosts(
        self, copy: ClusterDir, hosts: Sequence[DesiredHost]
    ) -> AbstractAsyncContextManager[Mapping[str, RemoteHost]]:
        return connect_to_hosts(copy, hosts)

    async def provision_copy(self, copy: ClusterDir, amend: Amend, wait_s: float, report: Report) -> None:
        # A flight is production's affair, and the copy has none.
        await provision(copy, copy.machines, amend=amend, during_flight=True, wait_s=wait_s, report=report)

    async def fetch_copy_status(self, copy: ClusterDir) -> Status:
        return await fetch_status(copy)

    async def fetch_backup_info(self, production: ClusterDir) -> ProductionBackups:
        said, status = await asyncio.gather(_ask(production, "/backups"), _ask(production, "/status"))
        stanza = said["ancestry"][-1]["stanza"] if said.get("ancestry") else None
        newest_wall_s = max((each["began_wall_s"] for each in said.get("backups", ())), default=None)
        return ProductionBackups(stanza, newest_wall_s, status.get("system_identifier"))

    async def store_result(self, production: ClusterDir, result: DrillResultRecord) -> None:
        async with (
            asyncio.timeout(_STORE_WITHIN_S),
            operator_client(production, production.find_operator_cert(None, None)) as cluster,
        ):
            await cluster.post(DISASTER_PATH, codec.to_data(result))


async def _ask(production: ClusterDir, path: str) -> Mapping[str, Any]:
    """Return production's answer.  It is empty if production is down."""
    try:
        async with (
            asyncio.timeout(_STORE_WITHIN_S),
            operator_client(production, production.find_operator_cert(None, None)) as cluster,
        ):
            body: Mapping[str, Any] = (await cluster.get_best(path)).body
    except FlightmodeError, TimeoutError:
        return {}
    return body


NETWORK: Final[DisasterDrillAccess] = _NetworkDrillAccess()
