"""Deputies may pause the cluster for one hour in any six."""

from dataclasses import dataclass

from flightmode.api.server.auth import AccessControl
from flightmode.store import keys
from flightmode.store.port import Delete
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.apps import make_app
from tests.unit.api.test_app import NAMES, TOKEN, Face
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


async def test_deputies_may_pause_for_one_hour_in_any_six() -> None:
    node = Node()
    assert (await node.pauses("deputy.anna")).status == 202
    node.face.passed_s = 1.5 * HOUR_S
    for who in ("deputy.anna", "deputy.bo"):
        refused = await node.pauses(who, 60.0)
        told = refused.json["error"]
        assert (refused.status, told["code"]) == (403, "FM501")
        assert "deputy.anna did so 90 min ago" in told["message"]
        assert "The next pause is allowed at 14:00 UTC, in 4 h. If it can't wait, call Jo" in (told["message"])
    node.face.passed_s = 6 * HOUR_S
    assert (await node.pauses("deputy.bo")).status == 202, "a refusal is no pause"


async def test_the_owner_may_pause_at_any_time_and_that_does_not_count() -> None:
    node = Node()
    for who in ("operator", "operator", "deputy.anna", "operator"):
        assert (await node.pauses(who)).status == 202, who
