"""What the page reads from: the node's own state, and the world outside the API's process."""

from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from flightmode.api.routes.alerts import Sources
from flightmode.api.routes.first_aid import Aid
from flightmode.api.routes.status import ClusterStatus, status_of
from flightmode.api.state.agent import AgentFace
from flightmode.api.state.evidence import Inbox
from flightmode.errors import NodeUnreachable
from flightmode.model.statements import Statements
from flightmode.parts.history.api.routes import RecordRoutes

if TYPE_CHECKING:
    from flightmode.preflight.flight_facts import Expected


class Outside(Protocol):
    """What needs flightmode.toml, the other nodes or PostgreSQL."""

    async def expected(self) -> "Expected":
        """Return what `flightmode preflight` expects, as far as a node knows it."""

    async def ask(self, node: str, path: str) -> Any:
        """GET a path from another node, and return its JSON.  Raises NodeUnreachable."""

    async def statements(self) -> Statements:
        """Ask this node's PostgreSQL.  Raises FlightmodeError."""


@dataclass(frozen=True, slots=True)
class Means:
    """All sources of the page."""

    face: AgentFace
    sources: Sources
    inbox: Inbox
    aid: Aid
    record: RecordRoutes
    outside: Outside | None = None

    def status(self) -> ClusterStatus | None:
        """Return the answer of /status, or None before the agent's first observation."""
        face = self.face
        if face.view is None:
            return None
        return status_of(face.view, face.decision, face.now_s(), self.inbox.evidence())

    def peers(self) -> dict[str, bool]:
        """Return the other nodes, and whether it is worth asking each."""
        status = self.status()
        if status is None:
            return {}
        others = (each for each in status.nodes if each.name != status.node)
        return {each.name: each.heard or not status.store_reachable for each in others}

    async def ask(self, node: str, path: str) -> Any:
        """GET a path from another node.  Raises NodeUnreachable."""
        if self.outside is None:
            raise NodeUnreachable(f"the address of {node} is unknown")
        return await self.outside.ask(node, path)
