"""What the page reads from: the node's own state, and the world outside the API's process."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from flightmode.api.routes.context import ApiContext
from flightmode.errors import NodeUnreachable
from flightmode.model.monitoring.status import Status
from flightmode.model.postgres.statement_stats import TopStatements
from flightmode.parts.history.api.routes import RecordRoutes

if TYPE_CHECKING:
    from flightmode.health.preflight_facts import FlightExpectations


class ExternalSources(Protocol):
    """What needs flightmode.toml, the other nodes or PostgreSQL."""

    async def preflight_expectations(self) -> FlightExpectations:
        """Return what `flightmode preflight` expects, as far as a node knows it."""

    async def get_from_node(self, node: str, path: str) -> Any:
        """GET a path from another node, and return its JSON.  Raises NodeUnreachable."""

    async def read_statement_stats(self) -> TopStatements:
        """Ask this node's PostgreSQL.  Raises FlightmodeError."""


@dataclass(frozen=True, slots=True)
class DashboardSources:
    """All sources of the page."""

    api: ApiContext
    record: RecordRoutes
    external: ExternalSources | None = None

    def cluster_status(self) -> Status | None:
        """Return the answer of /status, or None before the agent's first observation."""
        view = self.api.agent.view
        return None if view is None else self.api.build_status(view)

    def peer_reachability(self) -> dict[str, bool]:
        """Return the other nodes, and whether it is worth asking each."""
        status = self.cluster_status()
        if status is None:
            return {}
        others = (each for each in status.nodes if each.name != status.node)
        return {each.name: each.heard or not status.store_reachable for each in others}

    async def get_from_node(self, node: str, path: str) -> Any:
        """GET a path from another node.  Raises NodeUnreachable."""
        if self.external is None:
            raise NodeUnreachable(f"the address of {node} is unknown")
        return await self.external.get_from_node(node, path)
