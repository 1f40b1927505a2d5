"""The setup that `test_deputy_pauses.py` shares with other tests."""

from dataclasses import dataclass

from flightmode.api.server.auth import AccessControl
from flightmode.store import keys
from flightmode.store.port import Delete
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import Reply, call
from tests.unit.views import WALL_S

HOUR_S = 3600.0


@dataclass
class Later(Face):
    """A fake agent whose wall clock the test advances with `passed_s`."""

    passed_s: float = 0.0

    def wall_s(self) -> float:
        return WALL_S + self.passed_s


class Node:
    def __init__(self) -> None:
        self.face, self.store = Later(), MemoryStore(MemoryCluster())
        deputies = frozenset(("deputy.anna", "deputy.bo"))
        access = AccessControl(TOKEN, NAMES, deputies, "Jo")
        self.app = make_app(self.face, self.store, "main", access)

    async def pauses(self, who: str, for_s: float = HOUR_S) -> Reply:
        """Request a pause, then delete the request, as if the leader had carried it out."""
        reply = await call(self.app, "POST", "/pause", {"for_s": for_s}, certificate=who)
        await self.store.commit((), (Delete(keys.request("main", "pause")),))
        return reply
