"""The machines, etcd and the DNS provider of one run, and what each steward can reach of them."""

import asyncio
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from flightmode.errors import DnsChanged, DnsError, HookFailed, StoreUnknown
from flightmode.model.web.entry import DnsDutyState, DnsRecordSet, EntryMachine, EntrySite
from flightmode.model.web.floating_address import FloatingRecord, FloatingSettings
from flightmode.parts.entry.dns.port import DEADLINE_S
from flightmode.parts.entry.state.rules.probe_streaks import EVERY_S, ProbeResult
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Op, StoreSnapshot, Txn
from simulator.entry.plan import NODES, Fault, Kind, Plan
from simulator.loop import VirtualLoop
from simulator.memory.store import MemoryCluster, MemoryStore

CLUSTER = "main"
FLOATING = "192.0.2.100"
TTL_S = 30
_ETCD_DEADLINE_S = 1.0


@dataclass(frozen=True, slots=True)
class Write:
    """A change that has taken effect at the provider."""

    node: str
    name: str
    address: str
    adds: bool
    sent_s: float
    at_s: float
    left: frozenset[str]
    is_trial: bool = False


@dataclass(frozen=True, slots=True)
class Moved:
    """A move of the floating address that has taken effect."""

    node: str
    machine: str
    sent_s: float
    at_s: float


@dataclass
class World:
    """The true state."""

    plan: Plan
    loop: VirtualLoop
    etcd: MemoryCluster = field(default_factory=MemoryCluster)
    writes: list[Write] = field(default_factory=list)
    moves: list[Moved] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.chance = random.Random(self.plan.seed)
        machines = tuple(
            EntryMachine(name, name, (f"192.0.2.{number}",)) for number, name in enumerate(self.plan.machines, 1)
        )
        domains = ("shop.example", "*.shop.example")[: self.plan.domains]
        self.site = EntrySite(domains, machines, ttl_s=TTL_S)
        self.zone: dict[str, set[str]] = {name: set() for name in domains}
        if self.plan.floats:
            self.site = replace(self.site, ttl_s=None, floating=FloatingSettings(FLOATING, "own"))

    def holder(self, at_s: float | None = None) -> str:
        """Return the machine that has the floating address now, or at that time."""
        earlier = (each for each in reversed(self.moves) if at_s is None or each.at_s <= at_s)
        return next((each.machine for each in earlier), "")

    def recorded_holder(self) -> str:
        key = keys.entry_record(CLUSTER, "floating")
        return (codec.load_from_snapshot(FloatingRecord, self.etcd.snapshot(key), key) or FloatingRecord()).holder

    def ledger(self) -> DnsDutyState:
        key = keys.entry_record(CLUSTER, "dns")
        return codec.load_from_snapshot(DnsDutyState, self.etcd.snapshot(key), key) or DnsDutyState()

    def is_tried(self, name: str, address: str) -> bool:
        """Whether the latest removal of this address that was announced is a trial's."""
        own = [e for e in self.ledger().removals if (e.name, e.address) == (name, address)]
        return bool(own) and own[-1].why.startswith("preflight")

    def faults(self, *kinds: Kind, at_s: float | None = None) -> list[Fault]:
        """Return the faults of these kinds that last now, or at that time."""
        at_s = self.loop.now_s if at_s is None else at_s
        return [f for f in self.plan.faults if f.kind in kinds and f.from_s <= at_s < f.until_s]

    def is_off(self, machine: str, at_s: float | None = None) -> bool:
        return any(each.machine == machine for each in self.faults(Kind.POWER, at_s=at_s))

    def is_dead(self, machine: str, at_s: float | None = None) -> bool:
        """Whether no customer gets any answer from its entry."""
        return any(f.machine == machine for f in self.faults(Kind.POWER, Kind.ENTRY, at_s=at_s))

    def has_etcd(self, node: str, at_s: float | None = None) -> bool:
        cut = {each.node for each in self.faults(Kind.PARTITION, at_s=at_s)}
        voters = [each for each in NODES if each not in cut and not self.is_off(each, at_s)]
        return node in voters and len(voters) >= 2 and not self.faults(Kind.ETCD, at_s=at_s)

    def result(self, node: str, machine: str, at_s: float) -> ProbeResult | None:
        """Return what that node's probe finds.  None: its packets vanish."""
        for each in self.faults(Kind.ROUTE, Kind.BLIND, at_s=at_s):
            if each.node == node and (each.kind is Kind.BLIND or each.machine == machine):
                return None
        if self.is_dead(machine, at_s):
            return None if self.is_off(machine, at_s) else ProbeResult(False, "refused")
        late_s = 5.0 * self.plan.machines.index(machine)
        if any(self.faults(Kind.APPLICATION, at_s=at_s - ago_s) for ago_s in (0.0, late_s)):
            return ProbeResult(False, "HTTP 503", is_reached=True)
        return ProbeResult(True)


class Reach(MemoryStore):
    """What one steward gets from etcd, from its probes and from the provider."""

    def __init__(self, world: World, node: str) -> None:
        super().__init__(world.etcd)
        self._world, self._node = world, node

    async def _pass(self, seconds: float) -> None:
        await asyncio.sleep(seconds)
        world = self._world
        while frozen := [f.until_s for f in world.faults(Kind.FREEZE) if f.node == self._node]:
            await world.loop.sleep(max(frozen) - world.loop.now_s + 0.001)

    async def _to_etcd(self, answers: bool = False) -> None:
        world = self._world
        await self._pass(world.chance.uniform(0.002, 0.03))
        is_lost = answers and world.faults(Kind.ETCD_ANSWERS) and world.chance.random() < 0.5
        if is_lost or not world.has_etcd(self._node):
            await self._pass(_ETCD_DEADLINE_S)
            raise StoreUnknown("etcd does not answer")

    async def read(self, prefix: str) -> StoreSnapshot:
        await self._to_etcd()
        taken = await super().read(prefix)
        await self._to_etcd(answers=True)
        return taken

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        await self._to_etcd()
        done = await super().commit(compares, ops)
        await self._to_etcd(answers=True)
        return done

    async def probe(self, address: str, _verifies: bool) -> ProbeResult:
        world = self._world
        await self._pass(0.0)
        machine = world.site.machine_by_address.get(address) or world.holder()
        found = world.result(self._node, machine, world.loop.now_s) if machine else None
        await self._pass(EVERY_S if found is None else world.chance.uniform(0.005, 0.1))
        return found or ProbeResult(False, "no answer")

    async def to_provider(self, effect: Callable[[], None], *, changes: bool) -> None:
        """Make one call.  A request that is on its way arrives even if its sender has stopped."""
        world = self._world
        if world.faults(Kind.PROVIDER):
            await self._pass(world.chance.choice((0.1, DEADLINE_S)))
            raise DnsError("the provider is down")
        is_late = changes and bool(world.faults(Kind.LATE))
        delay_s = world.chance.uniform(0.0, 50.0) if is_late else world.chance.uniform(0.02, 0.1)
        world.loop.after(delay_s, effect)
        await self._pass(world.chance.uniform(0.1, DEADLINE_S) if is_late else 2 * delay_s)
        if is_late:
            raise DnsError("the provider did not answer")


@dataclass(frozen=True, slots=True)
class Provider:
    """The provider, as one node calls it."""

    world: World
    node: str
    reach: Reach

    async def read_records(self, name: str, kind: str) -> DnsRecordSet:
        values: list[str] = []
        zone = self.world.zone[name] if kind == "A" else set()
        await self.reach.to_provider(lambda: values.extend(sorted(zone)), changes=False)
        return DnsRecordSet(name, kind, tuple(values), TTL_S if values else None)

    async def hook(self, verb: str, machine: EntryMachine) -> None:
        """Move the floating address, unless it is there."""
        world, sent_s = self.world, self.world.loop.now_s
        moves = world.holder() != machine.name

        def effect() -> None:
            if moves and world.holder() != machine.name:
                world.moves.append(Moved(self.node, machine.name, sent_s, world.loop.now_s))

        try:
            await self.reach.to_provider(effect, changes=moves)
        except DnsError as failure:
            raise HookFailed(failure.message) from None

    async def add_record(self, before: DnsRecordSet, value: str, ttl_s: int) -> None:
        await self._change(before, value, adds=True)

    async def remove_record(self, before: DnsRecordSet, value: str) -> None:
        await self._change(before, value, adds=False)

    async def _change(self, before: DnsRecordSet, value: str, *, adds: bool) -> None:
        world, zone, refused = self.world, self.world.zone[before.name], list[DnsChanged]()
        sent_s = world.loop.now_s
        is_trial = not adds and world.is_tried(before.name, value)

        def effect() -> None:
            if world.plan.compares and not adds and zone != set(before.values):
                refused.append(DnsChanged("the records have changed"))
            elif (value in zone) != adds:
                zone.symmetric_difference_update({value})
                at_s, left = world.loop.now_s, frozenset(zone)
                write = Write(self.node, before.name, value, adds, sent_s, at_s, left, is_trial)
                world.writes.append(write)

        await self.reach.to_provider(effect, changes=True)
        if refused:
            raise refused[0]
