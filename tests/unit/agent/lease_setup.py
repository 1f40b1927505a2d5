"""The setup that `test_lease.py` shares with other tests."""

from dataclasses import dataclass, field, replace

from flightmode.agent.action_executor import ActionExecutor
from flightmode.agent.adapter_interfaces import AgentAdapters
from flightmode.agent.job_runner import JobRunner
from flightmode.agent.peer_lease_promises import LeaseBook
from flightmode.agent.wakeup import Wakeup
from flightmode.decide.builders import make_decision
from flightmode.errors import StoreUnknown
from flightmode.model.cluster.action import SwapState
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Op, Put, Txn
from flightmode.store.read_freshness_tracker import StoreViewTracker
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.decide.views import POLICY, SYNC, follower

CLUSTER = "test"


@dataclass
class Clock:
    at_s: float = 100.0

    def now_s(self) -> float:
        return self.at_s

    def wall_s(self) -> float:
        return self.at_s


class Sick(MemoryStore):
    """A fake etcd whose reads and commits raise StoreUnknown while `silent` is set."""

    silent = False

    async def read(self, prefix: str) -> object:  # type: ignore[override]
        if self.silent:
            raise StoreUnknown("silent")
        return await super().read(prefix)

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        if self.silent:
            raise StoreUnknown("silent")
        return await super().commit(compares, ops)


@dataclass
class Node:
    """The parts of fra's agent that give promises and send claims."""

    clock: Clock = field(default_factory=Clock)
    etcd: MemoryCluster = field(default_factory=MemoryCluster)

    def __post_init__(self) -> None:
        self.store = Sick(self.etcd)
        self.tracker = StoreViewTracker(self.store, CLUSTER, self.clock.now_s)
        self.book = LeaseBook("fra", POLICY, self.tracker, self.clock)
        adapters = AgentAdapters(self.clock, self.store, CLUSTER, None, None)
        jobs = JobRunner(self.clock, Wakeup())
        self.executor = ActionExecutor("fra", adapters, self.tracker, jobs, self.book)

    def agreed(self, state: ClusterState) -> None:
        self.etcd.commit((), (Put(keys.state(CLUSTER), codec.dump(state)),))

    async def know(self) -> None:
        """Read the state before and after a renewal, so that the node has seen it change."""
        self.agreed(SYNC)
        await self.tracker.read()
        self.agreed(replace(SYNC, renewal=41))
        await self.tracker.read()

    async def fall_silent(self) -> None:
        self.store.silent = True
        await self.tracker.read()

    async def claim(self) -> str | None:
        """Try to claim the next term.  Return the error, or None on success."""
        revision = self.tracker.view.state_revision
        state = replace(SYNC, term=4, leader="fra", mode=CommitMode.SOLO, sync=(), renewal=42)
        swap = SwapState("claim", revision, state)
        (done,) = await self.executor.run_actions(make_decision(follower(), "x", "y", swap), 0.0)
        return done.error
