"""Disks that return to an earlier moment: they have lied about flushes, or were reset to a snapshot."""

from copy import deepcopy
from dataclasses import replace
from random import Random

from flightmode.errors.node_reports import LeaderLacksWal
from flightmode.model.cluster.member import MemberRecord
from flightmode.store import codec, keys
from simulator.fault import Fault
from simulator.fault_plan import Faults
from simulator.history import Forgot
from simulator.node import CLUSTER
from simulator.wal import Data
from simulator.witness import SimWalSender
from simulator.world import World


def draw_forgetting(dice: Random, at_s: float) -> tuple[Fault, ...]:
    """The leader's disk forgets.  Its standby loses power with it, or was away before, or returns late."""
    cut_s = at_s + dice.uniform(4.0, 10.0)
    forgets_s, early_s = dice.uniform(0.05, 4.0), dice.choice((0.0, dice.uniform(0.0, 4.0)))
    return (
        Fault(cut_s - forgets_s, "forget", "ams", dice.uniform(0.5, 3.0), amount=forgets_s),
        Fault(cut_s - early_s, "power", "fra", early_s + dice.choice((2.0, 2.0, 25.0))),
        *((Fault(cut_s, "power", "wit", 2.0),) if dice.random() < 0.5 else ()),
    )


def is_only_link_to_witness(world: World, away: str) -> bool:
    """Whether only the absent node has the WAL between a leader that forgot and the witness's commits.

    Two hosts have then failed, and S14 forbids the leader to start.
    """
    leader = "" if world.state is None else world.state.leader
    sender = world.nodes[leader].wal_sender if leader else None
    if not isinstance(sender, SimWalSender) or not sender.witness.logs:
        return False
    witness = sender.witness
    log, stored = witness.logs[max(witness.logs)], witness.storage.list_stored() if witness.storage else []
    links = [name for name, each in world.servers.items() if each.data and each.data.wal.flushed_end >= log.begin]
    if links != [away] or any(each.end >= log.begin for each in stored):
        return False
    behind_hole = {each.row for each in log.records if each.end > log.begin}
    return any(each.node == leader and each.rows & behind_hole for each in world.history.of(Forgot))


def is_lack_reported(world: World) -> bool:
    """Whether the leader's record in etcd calls a person with FM634."""
    assert world.state is not None
    key = keys.member(CLUSTER, world.state.leader)
    entry = world.etcd.keys.snapshot(key).entries.get(key)
    return entry is not None and (codec.load(MemberRecord, entry.value).problem or "").startswith(LeaderLacksWal.code)


class ForgetfulDisks(Faults):
    """Adds the fault "forget"."""

    def _forget(self, fault: Fault, node: str) -> None:
        """After `amount` seconds the node loses power, and all that PostgreSQL has written from now on."""
        world = self._world
        server = world.servers[node]

        def reset(snapshot: Data) -> None:
            self.happen(replace(fault, kind="power", node=node))
            world.history.add(Forgot(world.loop.time(), node, world.rows_of(server) - snapshot.wal.rows()))
            server.data = snapshot

        if (data := server.data) is not None:
            snapshot = replace(data, wal=data.wal.copy(), histories=dict(data.histories), slots=deepcopy(data.slots))
            world.loop.call_later(fault.amount, reset, snapshot)
