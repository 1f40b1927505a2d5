"""The setup that `test_app.py` shares with other tests."""

from collections.abc import Sequence
from dataclasses import dataclass, field

from starlette.types import ASGIApp

from flightmode.api.server.auth import AccessControl
from flightmode.api.state.agent_state_interface import DecisionSummary
from flightmode.model.cluster.cluster_state import (
    ClusterRequest,
)
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.view import View
from flightmode.store import codec, keys
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.views import NOW_S, WALL_S, view

NODE_SECRET = "what the nodes share"
TOKEN = "a-token-of-the-cluster"
NAMES = frozenset(("operator", "ams", "fra", "wit"))
"""The certificate names that are allowed to change something."""
APPS = frozenset(("web",))
DECISION = Decision("leading: serve", "primary of term 4", (), DecisionMemory(), 0.5)


@dataclass
class Face:
    """A fake agent with a fixed view and clock.  It has the interface that the API reads."""

    view: View | None = field(default_factory=view)
    decision: Decision | None = DECISION
    now: float = NOW_S + 0.2
    tales: tuple[DecisionSummary, ...] = ()
    dropped: int = 0

    def now_s(self) -> float:
        return self.now

    def wall_s(self) -> float:
        return WALL_S

    def recent_decisions(self, count: int) -> Sequence[DecisionSummary]:
        return self.tales[-count:]


class Api:
    """The API's ASGI application, with an in-memory store."""

    def __init__(self, face: Face | None = None) -> None:
        self.face = face or Face()
        self.store = MemoryStore(MemoryCluster())
        self.app: ASGIApp = make_app(self.face, self.store, "main", AccessControl(TOKEN, NAMES, apps=APPS))

    async def get(self, path: str, query: str = "") -> Reply:
        return await call(self.app, "GET", path, query=query)

    async def post(self, path: str, body: object = None) -> Reply:
        return await call(self.app, "POST", path, body, certificate="operator")

    async def requests(self) -> list[tuple[str, ClusterRequest]]:
        snapshot = await self.store.read(keys.requests_prefix("main"))
        return [(key, codec.load(ClusterRequest, e.value)) for key, e in snapshot.entries.items()]
