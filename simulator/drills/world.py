"""A cluster that reacts to faults, with three shipped conductors on an etcd that misbehaves."""

import random
from collections.abc import Coroutine
from dataclasses import dataclass, field, replace
from typing import Any, Final

from flightmode.errors import FaultRefused, FaultUnknown, StoreError, StoreUnknown
from flightmode.health.finding_codes import Warned
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.cluster.member import ClusterNode, NodeKind
from flightmode.model.cluster.policy import Policy
from flightmode.model.drills.drill import (
    NEW_LEADER,
    DrillHoldRequest,
    DrillKind,
    DrillRequest,
    DrillResultRecord,
    DrillsAnswer,
    DrillsRecord,
    WriterReport,
)
from flightmode.model.drills.drill_fault import FaultOrder, Obstacles
from flightmode.parts.drills.operations.drill_client import is_fault_on_or_pending
from flightmode.parts.drills.rules.alert_suppression import is_drilled_failover
from flightmode.parts.drills.rules.cluster_snapshot import BackupSnapshot, DrillSnapshot, NodeSnapshot
from flightmode.parts.drills.rules.command_holds import apply_hold
from flightmode.parts.drills.rules.state_machine import DrillStep, begin_next_drill, writer_orders_for
from flightmode.parts.drills.steward.duty import DrillDuty
from flightmode.parts.drills.store.records import DrillRecords
from flightmode.steward.loop import StewardClocks
from flightmode.store import codec
from flightmode.store.port import Compare, Op, StoreSnapshot, Txn
from simulator.memory.store import MemoryCluster, MemoryStore

START_S: Final = 1_800_000_000.0
NAMES: Final = ("ams", "fra", "wit")
_KINDS: Final = (NodeKind.DATABASE, NodeKind.DATABASE, NodeKind.WITNESS)
POLICY: Final = Policy(
    tuple(ClusterNode(name, kind, name) for name, kind in zip(NAMES, _KINDS, strict=True)),
    "ams",
    15,
)
_REJOIN_S: Final = 4.0


def done[T](work: Coroutine[Any, Any, T]) -> T:
    """Run a coroutine that never waits."""
    try:
        work.send(None)
    except StopIteration as end:
        value: T = end.value
        return value
    raise AssertionError("nothing waits in this world")


@dataclass
class Made:
    """A fault that has really happened."""

    order: FaultOrder
    node: str
    at_s: float
    was_safe: bool
    """Whether the cluster was healthy a moment before, with that node in the drill's role."""
    hit_command: bool = False
    """Whether a command was changing the cluster."""


@dataclass
class World:
    """`noise` is the chance of each lost answer, delay and overtaking step."""

    dice: random.Random
    noise: float = 0.0
    now_s: float = START_S
    state: ClusterState = field(
        default_factory=lambda: ClusterState("1", 4, "ams", CommitMode.SYNC, ("fra",), 0, "", 0.0)
    )
    away: dict[str, tuple[float, float]] = field(default_factory=dict)
    """When each node went, and when it returns."""
    stewards_back_s: dict[str, float] = field(default_factory=dict)
    etcd_back_s: float = 0.0
    whole_s: float = 0.0
    unwell_since_s: float | None = None
    made: list[Made] = field(default_factory=list)
    ended: list[str] = field(default_factory=list)
    pause_s: float = 0.1
    rows_lost: int = 0
    has_writer: bool = True
    has_effect: bool = True
    """Whether a fault does anything at all."""
    obstacles: Obstacles = field(default_factory=dict)
    counted: set[tuple[str, str]] = field(default_factory=set)
    """Each drill with each proxy that has counted its rows."""
    writers_start_s: dict[str, float] = field(default_factory=lambda: {"web": 0.0})
    """The proxies, and when the writer of each begins to follow its orders."""
    command_ends_s: float = 0.0
    excused_terms: list[int] = field(default_factory=list)
    """The real failovers that passed for a drill's, although its fault was not due."""

    def __post_init__(self) -> None:
        etcd = MemoryCluster()
        self.records = DrillRecords(MemoryStore(etcd), "main")
        self._busy: set[str] = set()
        self.conductors = {name: self._conductor(name, etcd) for name in NAMES}

    def _conductor(self, name: str, etcd: MemoryCluster) -> DrillDuty:
        async def ask(_: str) -> object:
            look = None if self.is_unlucky() else codec.to_data(self.look(name))
            if self.is_unlucky():
                self.turn(self.dice.choice(NAMES))
            return look

        skew_s = self.dice.uniform(-2, 2) if self.noise else 0.0
        clocks = StewardClocks(lambda: self.now_s, lambda: self.now_s + skew_s)
        records = DrillRecords(_Etcd(etcd, self), "main")
        return DrillDuty(name, records, ask, _Machine(self, name), clocks)

    def is_unlucky(self) -> bool:
        return self.dice.random() < self.noise

    @property
    def drills(self) -> DrillsRecord:
        return done(self.records.read()).value

    @property
    def results(self) -> tuple[DrillResultRecord, ...]:
        return done(self.records.read_history()).results

    def ask_for(self, name: str, *kinds: DrillKind) -> None:
        request = DrillRequest(name, kinds, "jo", self.now_s, self.now_s + 3600)
        self._store(begin_next_drill(self.drills, request, self.now_s))

    def abort(self) -> None:
        if (request := self.drills.request) is not None:
            self._store(replace(self.drills, request=replace(request, aborted_by="jo")))

    def run_command(self, for_s: float) -> None:
        """Start a command that changes the cluster, unless a drill makes it stop."""
        self._store(apply_hold(self.drills, DrillHoldRequest(f"{self.now_s}", "upgrade"), self.now_s))
        if not is_fault_on_or_pending(DrillsAnswer(self.now_s, self.drills)):
            self.command_ends_s = self.now_s + for_s

    def fail_target_again(self) -> None:
        """Let the drill end, switch back to its target, and let that really fail."""
        for _ in range(20):
            if not self.results:
                self.tick(6.0)
        if not self.results:
            return
        last, state = self.results[-1], self.state
        running = self.drills.running
        if last.kind not in NEW_LEADER or not last.target or (running and running.fault_wall_s):
            return
        if state.leader != last.target:
            self.state = replace(state, term=state.term + 1, leader=last.target, sync=(state.leader,))
        before = self.state.term
        self.fail(last.target, 5)
        term, windows = self.state.term, self.drills.windows
        if term > before and is_drilled_failover(windows, last.target, term, self.now_s):
            self.excused_terms.append(term)

    def _store(self, drills: DrillsRecord) -> None:
        done(self.records.store_step(done(self.records.read()), DrillStep(drills)))

    def fail(self, node: str, for_s: float) -> None:
        """Take a node away.  Its partner goes on alone, if it may."""
        was_whole, state = self.is_whole(), self.state
        self.away[node] = self.now_s, self.now_s + for_s
        self.whole_s = max(self.whole_s, self.now_s + for_s + _REJOIN_S)
        self.unwell_since_s = self.now_s if was_whole else self.unwell_since_s
        if node == state.leader and state.sync:
            state = replace(state, term=state.term + 1, leader=state.sync[0], previous=node)
        self.state = state if node == "wit" else replace(state, mode=CommitMode.SOLO, sync=())

    def is_whole(self) -> bool:
        return self.now_s >= self.whole_s

    def gone(self) -> list[str]:
        return [name for name, (_, back_s) in self.away.items() if self.now_s < back_s]

    def has_etcd(self) -> bool:
        return self.now_s >= self.etcd_back_s and len(self.gone()) < 2

    def look(self, node: str) -> DrillSnapshot:
        silent = {name: self.now_s - self.away[name][0] for name in self.gone()}
        running = self.drills.running
        return DrillSnapshot(
            node,
            self.now_s,
            POLICY,
            self.state if self.has_etcd() else None,
            self.state.leader,
            tuple(NodeSnapshot(name, name not in silent, silent.get(name, 0.0)) for name in NAMES),
            findings=() if self.is_whole() else (Warned.build_finding("a node is away"),),
            backups=BackupSnapshot(600, self.now_s),
            proxies=tuple(self.writers_start_s),
            writers=() if running is None else done(self.records.read_writer_reports(running.id)),
        )

    def turn(self, node: str) -> None:
        is_there = node not in self.gone() and self.now_s >= self.stewards_back_s.get(node, 0.0)
        if is_there and node not in self._busy:
            self._busy.add(node)
            try:
                done(self.conductors[node].take_step())
            except StoreError:
                return
            finally:
                self._busy.remove(node)

    def tick(self, by_s: float = 2.0) -> None:
        """Let time pass, and give the writer and each steward a turn."""
        self.now_s += by_s
        if self.is_whole() and not self.state.sync:
            standby = "fra" if self.state.leader == "ams" else "ams"
            self.state = replace(self.state, mode=CommitMode.SYNC, sync=(standby,))
        for proxy, start_s in self.writers_start_s.items():
            orders = writer_orders_for(self.drills, proxy, self.now_s)
            if orders.drill and self.has_writer and self.has_etcd() and self.now_s >= start_s:
                lost = self.rows_lost if orders.count else None
                self.counted |= {(orders.drill, proxy)} if orders.count else set()
                writes = int(self.now_s - START_S) + 1
                report = WriterReport(orders.drill, "1", writes, 0, self.pause_s, lost, proxy=proxy)
                done(self.records.store_writer_report(report))
        for node in self.dice.sample(NAMES, 3):
            self.turn(node)


class _Etcd(MemoryStore):
    """Is away at times, loses answers, and holds its caller up."""

    def __init__(self, cluster: MemoryCluster, world: World) -> None:
        super().__init__(cluster)
        self._world = world

    async def read(self, prefix: str) -> StoreSnapshot:
        if not self._world.has_etcd():
            raise StoreUnknown("no answer")
        return await super().read(prefix)

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        world = self._world
        if world.is_unlucky() or not world.has_etcd():
            raise StoreUnknown("the request was lost")
        answer = await super().commit(compares, ops)
        if world.is_unlucky():
            raise StoreUnknown("the answer was lost")
        if world.dice.random() < world.noise / 2:
            # The steward is frozen, and meanwhile a node fails.
            world.fail(world.dice.choice(NAMES), 30)
            world.now_s += 20
        return answer


@dataclass
class _Machine:
    """Makes every fault that it is told to, so that only the rule prevents a second one."""

    world: World
    node: str

    async def find_obstacles(self) -> Obstacles:
        return self.world.obstacles

    async def inject_fault(self, order: FaultOrder) -> bool:
        world, kind = self.world, DrillKind(order.fault)
        if world.is_unlucky():
            raise FaultRefused("the runner refuses")
        roles = {DrillKind.STANDBY: world.state.sync, DrillKind.WITNESS: ("wit",)}
        fits = self.node in ((world.state.leader,) if kind in NEW_LEADER else roles[kind])
        is_fresh = world.is_whole() or world.unwell_since_s == world.now_s
        request = world.drills.request
        is_wanted = request is not None and not request.aborted_by
        world.made.append(
            Made(
                order,
                self.node,
                world.now_s,
                fits and is_fresh and is_wanted,
                world.now_s < world.command_ends_s,
            )
        )
        if world.has_effect:
            world.fail(self.node, order.seconds)
        if world.is_unlucky():
            raise FaultUnknown("the answer was lost")
        return True

    async def end_fault(self, drill_id: str) -> None:
        self.world.ended.append(drill_id)
