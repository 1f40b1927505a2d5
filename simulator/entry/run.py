"""Runs a plan with the shipped steward, its claims, its probes and its DNS writer."""

import asyncio
from typing import Final

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.model.web.entry import DnsProviderTrial, EntryRequests, MachineDrain
from flightmode.parts.entry.dns.duty import DnsWriter
from flightmode.parts.entry.floating.duty import FloatingAddressDuty
from flightmode.parts.entry.state.probe_duty import EntryProbeDuty
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.entry.state.snapshot import EntryStateCache
from flightmode.steward.loop import Steward, StewardClocks
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.entry.plan import NODES, Kind, Plan
from simulator.entry.world import CLUSTER, Provider, Reach, World
from simulator.loop import VirtualLoop
from simulator.memory.store import MemoryStore

_EPOCH_S: Final = 1_800_000_000.0


def run(plan: Plan, after_faults_s: float) -> World:
    """Run until that long after the last fault, and return the world with its history."""
    loop = VirtualLoop()
    world = World(plan, loop)
    try:
        loop.run_until_complete(_live(world, max(f.until_s for f in plan.faults) + after_faults_s))
    finally:
        loop.close()
    return world


async def _live(world: World, until_s: float) -> None:
    state = ClusterState("1", 1, "ams", CommitMode.SYNC, ("fra",), 0, "created", 0.0)
    world.etcd.commit((), (Put(keys.state(CLUSTER), codec.dump(state)),))
    stewards: dict[str, asyncio.Task[None]] = {}
    trial = DnsProviderTrial("ams", "")
    moments = {s for each in world.plan.faults for s in (each.from_s, each.until_s)}
    async with asyncio.TaskGroup() as group:
        for at_s in sorted({0.0, *moments, *world.plan.preflights_s, until_s}):
            await asyncio.sleep(at_s - world.loop.now_s + 1e-6)
            drains = tuple(MachineDrain(each.machine) for each in world.faults(Kind.DRAIN))
            if at_s in world.plan.preflights_s:
                trial = DnsProviderTrial("ams", str(at_s), _EPOCH_S + at_s, names=world.site.domains)
                await EntryRecords(MemoryStore(world.etcd), CLUSTER).write_node_record(trial)
            wishes = codec.dump(EntryRequests(drains, trial=trial.id))
            world.etcd.commit((), (Put(keys.entry_record(CLUSTER, "wishes"), wishes),))
            for node in NODES:
                is_off = world.is_off(node) or at_s == until_s
                if is_off and node in stewards:
                    stewards.pop(node).cancel()
                elif not is_off and node not in stewards:
                    stewards[node] = group.create_task(_steward(world, node))


async def _steward(world: World, node: str) -> None:
    await asyncio.sleep(world.chance.uniform(0.0, 5.0))
    ahead_s = _EPOCH_S + (world.plan.skew_s if node == "wit" else 0.0)
    clocks = StewardClocks(world.loop.time, lambda: ahead_s + world.loop.now_s)
    reach, site = Reach(world, node), world.site
    shared = EntryStateCache(EntryRecords(reach, CLUSTER), clocks)
    prober = EntryProbeDuty(node, site, site.probed_addresses, reach.probe, shared, clocks)
    provider = Provider(world, node, reach)
    writer = (
        FloatingAddressDuty(node, site, provider.hook, shared, clocks)
        if world.plan.floats
        else DnsWriter(node, site, provider, shared, clocks)
    )
    duties = (prober.duty(), writer.duty(prober.has_recent_failure))
    await Steward(node, CLUSTER, reach, duties, clocks).run()
