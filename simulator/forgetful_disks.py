"""Power cuts after which parts start late, and in which one disk returns to an earlier moment.

Such a disk has lied about flushes, or was restored from a snapshot.
"""

from copy import deepcopy
from dataclasses import dataclass, replace
from random import Random

from flightmode.errors.node_reports import LeaderLacksWal
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.wal.copy_survey import WITNESS_COPY
from flightmode.store import codec, keys
from simulator.fault import Fault
from simulator.fault_plan import Faults
from simulator.history import Forgot
from simulator.node import CLUSTER
from simulator.wal import Data
from simulator.witness import WITNESS, SimWalSender
from simulator.world import NODES, World

_SILENT_S = 59.0
"""A machine that has an acknowledged row must be awaited until it has been silent for longer than this."""
_BEFORE_CLAIM_S = 4.0
"""No standby claims the lead this soon after its boot."""
_WATCH_S = 0.25
_LATE_PARTS = (("kill fence", ""), ("hang agent", ""), ("fill disk", ""), ("refuse logins", "57P03"))
"""Each keeps a machine that has booted from answering: no fence, no agent, a start that fails, or a slow one."""


def draw_power_cut(dice: Random, at_s: float, *, has_witness_wal: bool) -> tuple[Fault, ...]:
    """All machines lose power, together or in turn.  Usually the disk of one database node forgets."""
    cut_s = at_s + dice.uniform(4.0, 10.0)
    forgetful = dice.choice(("ams", "ams", "fra", None))
    faults: list[Fault] = []
    for node in NODES:
        off_s = cut_s - dice.choice((0.0, 0.0, dice.uniform(0.0, 4.0)))
        boot_s = cut_s + dice.choice((2.0, 2.0, dice.uniform(2.0, 15.0), 25.0))
        if node == forgetful:
            forgets_s = dice.uniform(0.05, 4.0)
            faults.append(Fault(off_s - forgets_s, "forget", node, boot_s - off_s, amount=forgets_s))
        else:
            faults.append(Fault(off_s, "power", node, boot_s - off_s))
        if dice.random() < 0.4:
            late_parts = (("crash witness", ""),) if node == "wit" and has_witness_wal else _LATE_PARTS
            kind, detail = dice.choice(late_parts[:2] if node == "wit" else late_parts)
            faults.append(Fault(boot_s + 0.01, kind, node, dice.choice((3.0, 12.0, 25.0)), other=detail))
    if has_witness_wal and dice.random() < 0.3:
        faults.append(Fault(cut_s, "cut storage", lasts_s=dice.uniform(5.0, 40.0)))
    # A new agent process knows only what the first one after the boot has written down.
    for _ in range(dice.choice((0, 0, 1, 3))):
        faults.append(Fault(cut_s + dice.uniform(3.0, 35.0), "kill agent", dice.choice(("ams", "fra")), 0.5))
    return tuple(sorted(faults, key=lambda fault: fault.at_s))


def is_person_needed(world: World, away: str) -> bool:
    """Whether the leader raises FM634 for WAL that it knows of and can't get, so that it must not go on by itself."""
    if world.state is None or not is_lack_reported(world):
        return False
    # A witness that was silent during a forced failover may show a newer timeline before the promotion.
    is_forced = world.state.term_cause.kind == TermKind.FORCED
    return is_forced or is_only_link_to_witness(world, away) or (away == WITNESS and _has_witness_only_copy(world))


def _has_witness_only_copy(world: World) -> bool:
    """Whether the leader has asked the witness, which has rows that a disk has forgotten and that no node has."""
    assert world.state is not None
    record = _read_record(world, world.state.leader)
    if record is None or f"{WITNESS_COPY} has the WAL" not in (record.problem or ""):
        return False
    on_nodes = frozenset[int]().union(*(world.rows_of(server) for server in world.servers.values()))
    return any(forgot.awaited - on_nodes for forgot in world.history.of(Forgot))


def is_only_link_to_witness(world: World, away: str) -> bool:
    """Whether at most the absent node has the WAL between a leader that has booted and the witness's WAL.

    The leader has forgotten commits, or can't rule that out.  S14 then forbids it to start.
    """
    leader = "" if world.state is None else world.state.leader
    sender = world.nodes[leader].wal_sender if leader else None
    if not isinstance(sender, SimWalSender) or not sender.witness.logs:
        return False
    witness = sender.witness
    log, stored = witness.logs[max(witness.logs)], witness.storage.list_stored() if witness.storage else []
    links = [name for name, each in world.servers.items() if each.data and each.data.wal.flushed_end >= log.begin]
    if set(links) - {away} or any(each.end >= log.begin for each in stored):
        return False
    if world.state is not None and world.state.previous == away:
        return True
    behind_hole = {each.row for each in log.records if each.end > log.begin}
    return any((each.node == leader or not links) and each.rows & behind_hole for each in world.history.of(Forgot))


def is_lack_reported(world: World) -> bool:
    """Whether the leader's record in etcd calls a person with FM634."""
    assert world.state is not None
    record = _read_record(world, world.state.leader)
    return record is not None and (record.problem or "").startswith(LeaderLacksWal.code)


def is_absent_node_awaited(world: World, away: str) -> bool:
    """Whether the leader reports that it waits, and the absent node may have the only copy of a commit."""
    if world.state is None or not is_lack_reported(world):
        return False
    return away in (*world.state.sync, world.state.previous, world.policy.wal_witness) or any(
        True for _ in world.history.of(Forgot)
    )


def _read_record(world: World, node: str) -> MemberRecord | None:
    key = keys.member(CLUSTER, node)
    entry = world.etcd.keys.snapshot(key).entries.get(key)
    return None if entry is None else codec.load(MemberRecord, entry.value)


@dataclass(slots=True)
class _Holder:
    """A machine with forgotten rows, for which a new primary must wait."""

    name: str
    rows: frozenset[int]
    heard_s: float
    patience_s: float = _SILENT_S
    is_loss_unnoticed: bool = False
    """It is the old primary, and nothing shows its standby that these rows were acknowledged."""


class ForgetfulDisks(Faults):
    """Adds the fault "forget"."""

    def _forget(self, fault: Fault, node: str) -> None:
        """After `amount` seconds the node loses power, and all that PostgreSQL has written from now on."""
        data = self._world.servers[node].data
        if data is not None:
            snapshot = replace(data, wal=data.wal.copy(), histories=dict(data.histories), slots=deepcopy(data.slots))
            self._world.loop.call_later(fault.amount, self._set_disk_back, fault, node, snapshot)

    def _set_disk_back(self, fault: Fault, node: str, snapshot: Data) -> None:
        world = self._world
        server = world.servers[node]
        self.happen(replace(fault, kind="power", node=node))
        rows = world.rows_of(server) - snapshot.wal.rows()
        server.data = snapshot
        holders = self._list_holders(node, rows, snapshot)
        awaited = frozenset[int]().union(*(holder.rows for holder in holders))
        world.history.add(Forgot(world.loop.time(), node, rows, awaited))
        self._watch_holders(node, holders, world.loop.time())

    def _list_holders(self, node: str, rows: frozenset[int], snapshot: Data) -> list[_Holder]:
        """Return the machines that the fault model names: the sync set, its leader, and the witness."""
        world = self._world
        state = world.state
        now_s = world.loop.time()
        if state is None:
            return []
        sender = world.nodes[node].wal_sender
        logs = sender.witness.logs if isinstance(sender, SimWalSender) else {}
        log = logs.get(max(logs, default=0))
        witness = [] if log is None else [_Holder(WITNESS, rows & {record.row for record in log.records}, now_s)]
        if node == state.leader:
            return [*(_Holder(name, rows & world.rows_of(world.servers[name]), now_s) for name in state.sync), *witness]
        record = _read_record(world, node)
        end = snapshot.wal.flushed_end
        third_nodes = (server for name, server in world.servers.items() if name not in (node, state.leader))
        third_ends = [0 if log is None else log.end, *(server.data.wal.end for server in third_nodes if server.data)]
        leader = _Holder(state.leader, rows & world.rows_of(world.servers[state.leader]), now_s)
        leader.is_loss_unnoticed = record is None or record.replayed <= end
        if leader.is_loss_unnoticed and max(third_ends) > end:
            # The disks then look exactly as if the standby had only lost power first.
            leader.patience_s = 0.0
        return [leader, *witness]

    def _watch_holders(self, node: str, holders: list[_Holder], boot_s: float) -> None:
        """Give up the rows of each machine that has been silent for too long, or has lost them itself."""
        world = self._world
        now_s = world.loop.time()
        sender = world.nodes[node].wal_sender
        is_witness_empty = isinstance(sender, SimWalSender) and not sender.witness.logs
        if not world.hosts[node].up:
            boot_s = now_s
        for holder in list(holders):
            if world.hosts[holder.name].up and world.network.talk(node, holder.name):
                holder.heard_s = now_s
            is_overdue = now_s - holder.heard_s > holder.patience_s and now_s > boot_s + _BEFORE_CLAIM_S
            if is_overdue or (holder.name == WITNESS and is_witness_empty):
                holders.remove(holder)
                given_up = holder.rows.difference(*(other.rows for other in holders))
                unnoticed = holder.rows if holder.is_loss_unnoticed else frozenset()
                world.history.add(Forgot(now_s, node, given_up, unnoticed=unnoticed))
        if holders:
            world.loop.call_later(_WATCH_S, self._watch_holders, node, holders, boot_s)
