"""After a power cut, the storage has a timeline that no machine knows.  Either answer of a person heals the cluster."""

import asyncio

import pytest

from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind, RequestOutcome
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator import regression_plans
from simulator.fault import Fault
from simulator.history import History
from simulator.host import WALL_S
from simulator.loop import VirtualLoop
from simulator.node import CLUSTER
from simulator.processes import PRIMARY
from simulator.wal import Record
from simulator.witness import SimWalSender
from simulator.witness_faults import WitnessFaults
from simulator.world import World

ROW = 10**9


async def play(*, is_ours: bool, leader_off_s: float) -> None:
    plan = regression_plans.load(regression_plans.KEPT / "a-lone-leader-forgets.json")
    world = World(plan.seed, plan.weather, History(), plan.policy)
    faults = WitnessFaults(world, has_backups=True)
    world.start()
    faults.plan(tuple(Fault(10, "power", name, leader_off_s if name == "ams" else 2) for name in world.nodes))
    await asyncio.sleep(11)
    sender, data = world.nodes["ams"].wal_sender, world.servers["ams"].data
    assert isinstance(sender, SimWalSender)
    assert data is not None
    storage, end = sender.witness.storage, data.wal.flushed_end
    assert storage is not None
    storage.history = TimelineHistory(2, (TimelineSwitch(1, end),))
    storage.records = [*data.wal.copy().records, Record(2, end, end + 64, "row", ROW)]
    await asyncio.sleep(40)
    assert all(each.state != PRIMARY for each in world.servers.values())
    assert world.state is not None
    kind, leader = RequestKind.FAILOVER, world.state.leader
    answer = ClusterRequest("r", kind, leader, "ada", WALL_S + 99, drop_commits=not is_ours, trust_backups=is_ours)
    world.etcd.keys.commit((), (Put(keys.request(CLUSTER, kind, leader), codec.dump(answer)),))
    await asyncio.sleep(25)
    assert world.look("").whole
    ended = world.etcd.keys.snapshot(key := keys.request_outcome(CLUSTER, kind, leader))
    outcome = codec.load_from_snapshot(RequestOutcome, ended, key)
    assert outcome is not None
    assert outcome.ok
    assert [ROW in world.rows_of(each) for each in world.servers.values()] == [is_ours, is_ours]
    for node in world.nodes.values():
        node.kill_agent()


@pytest.mark.slow
@pytest.mark.parametrize("leader_off_s", [2, 25])
@pytest.mark.parametrize("is_ours", [False, True])
def test_the_cluster_waits_and_then_has_the_chosen_rows(is_ours: bool, leader_off_s: float) -> None:
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        runner.run(play(is_ours=is_ours, leader_off_s=leader_off_s))
