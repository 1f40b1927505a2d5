"""The setup that `test_node_heartbeats.py` shares with other tests."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field

from flightmode.heartbeat.network import NetworkHeartbeats
from flightmode.model.cluster.lease import PeerLease
from flightmode.model.cluster.member import ClusterNode

KEY = b"0123456789abcdef0123"


def now_s() -> float:
    return time.clock_gettime(time.CLOCK_BOOTTIME)


@dataclass
class Leases:
    """A fake node that asks for promises, gives them, and records those that it gets."""

    wishes: tuple[int, tuple[str, ...]] | None = None
    for_s: float | None = None
    taken: list[PeerLease] = field(default_factory=list)

    def promises_needed(self) -> tuple[int, tuple[str, ...]] | None:
        return self.wishes

    def give_promise(self, node: str, term: int) -> float | None:
        return self.for_s if (node, term) == ("ams", 3) else None

    def accept_promise(self, leased: PeerLease) -> None:
        self.taken.append(leased)


@contextlib.asynccontextmanager
async def running(
    node: ClusterNode,
    nodes: tuple[ClusterNode, ...],
    key: bytes = KEY,
    leases: Leases | None = None,
) -> AsyncIterator[NetworkHeartbeats]:
    heartbeats = NetworkHeartbeats(node, nodes, key, now_s)
    task = asyncio.create_task(heartbeats.run(leases or Leases()))
    try:
        yield heartbeats
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)
