"""What the page reads from: the node's own state, and the world outside the API's process."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from flightmode.api.routes.alerts import AlertSources
from flightmode.api.routes.first_aid import FirstAidRoutes
from flightmode.api.routes.status import ClusterStatus, build_cluster_status
from flightmode.api.state.agent_state import AgentStateReader
from flightmode.api.state.report_inbox import ReportInbox
from flightmode.errors import NodeUnreachable
from flightmode.model.statement_stats import TopStatements
from flightmode.parts.history.api.routes import RecordRoutes

if TYPE_CHECKING:
    from flightmode.health.preflight_facts import FlightExpectations


class ExternalSources(Protocol):
    """What needs flightmode.toml, the other nodes or PostgreSQL."""

    async def preflight_expectations(self) -> "FlightExpectations":
        """Return what `flightmode preflight` expects, as far as a node knows it."""

    async def get_from_node(self, node: str, path: str) -> Any:
        """GET a path from another node, and return its JSON.  Raises NodeUnreachable."""

    async def read_statement_stats(self) -> TopStatements:
        """Ask this node's PostgreSQL.  Raises FlightmodeError."""


@dataclass(frozen=True, slots=True)
class DashboardSources:
    """All sources of the page."""

    face: AgentStateReader
    sources: AlertSources
    inbox: ReportInbox
    aid: FirstAidRoutes
    record: RecordRoutes
    outside: ExternalSources | None = None

    def cluster_status(self) -> ClusterStatus | None:
        """Return the answer of /status, or None before the agent's first observation."""
        face = self.face
        if face.view is None:
            return None
        return build_cluster_status(face.view, face.decision, face.now_s(), self.inbox.current_evidence())

    def peer_reachability(self) -> dict[str, bool]:
        """Return the other nodes, and whether it is worth asking each."""
        status = self.cluster_status()
        if status is None:
            return {}
        others = (each for each in status.nodes if each.name != status.node)
        return {each.name: each.heard or not status.store_reachable for each in others}

    async def get_from_node(self, node: str, path: str) -> Any:
        """GET a path from another node.  Raises NodeUnreachable."""
        if self.outside is None:
            raise NodeUnreachable(f"the address of {node} is unknown")
        return await self.outside.get_from_node(node, path)
