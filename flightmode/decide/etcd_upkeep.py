"""Keeps etcd below its quota: above it etcd refuses writes, and no standby can take over.

etcd compacts old revisions by itself (`config/derived/etcd_command.py`), which leaves gaps in the members' files. A
member does not answer while it defragments. So members defragment one at a time, and only while all
of them answer. etcd's leader never does: it hands its leadership to another member first. A full
etcd can't wait for an absent member or for a primary.
"""

from dataclasses import dataclass
from enum import StrEnum

from flightmode.decide.etcd_leader_placement import is_cluster_busy
from flightmode.model.cluster.etcd_space import EtcdMemberSpace, EtcdSpace
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState

# A defragmentation pauses a member, so it must free more than this fraction of the quota.
_GAPS = 1 / 8
_ALERT = 1 / 2
# A member that fills this fraction of the quota could raise the quota alarm again at once.
_ROOMY = 3 / 4


class EtcdChore(StrEnum):
    """A maintenance operation: compact, defragment, move etcd's leader, or disarm the alarm."""

    FORGET = "forget old revisions"
    DEFRAGMENT = "close the gaps"
    MOVE = "lead etcd"
    REOPEN = "accept writes again"


@dataclass(frozen=True, slots=True)
class EtcdUpkeepTask:
    """A chore, and the node whose etcd member it applies to."""

    chore: EtcdChore
    node: str = ""


def next_upkeep_task(view: View, room: EtcdSpace) -> EtcdUpkeepTask | None:
    """Return the maintenance task that this node should run now, or None."""
    if room.leader is None or not _is_etcd_maintainer(view, room) or not (room.full or _is_cluster_quiet(view, room)):
        return None
    tight = [each for each in room.members if each.size >= room.quota * _ROOMY]
    gappy = [each for each in room.members if each.gaps > room.quota * _GAPS]
    if room.full and not gappy:
        gappy = [each for each in tight if each.uncounted]
    if gappy:
        return _next_defragment_task(view, room, gappy)
    if not room.full:
        return None
    return EtcdUpkeepTask(EtcdChore.FORGET if tight else EtcdChore.REOPEN)


def _is_etcd_maintainer(view: View, room: EtcdSpace) -> bool:
    """Whether this node maintains etcd.

    The cluster's leader does if its etcd member answers. Otherwise the first node by name whose
    member answers does.
    """
    there = sorted(each.node for each in room.members)
    leader = "" if view.store.state is None else view.store.state.leader
    return view.me.name == (leader if leader in there else there[0])


def _next_defragment_task(view: View, room: EtcdSpace, gappy: list[EtcdMemberSpace]) -> EtcdUpkeepTask | None:
    follower = next((each.node for each in gappy if each.node != room.leader), None)
    if follower is not None:
        return EtcdUpkeepTask(EtcdChore.DEFRAGMENT, follower)
    # Choose this host last: it normally runs the primary, which should not be beside etcd's leader.
    others = [each.node for each in room.members if each.node != room.leader]
    others.sort(key=lambda node: node == view.me.name)
    return EtcdUpkeepTask(EtcdChore.MOVE, others[0]) if others else None


def _is_cluster_quiet(view: View, room: EtcdSpace) -> bool:
    """Whether every etcd member answers, the primary runs here, and nothing else is pending."""
    there = {each.node for each in room.members} >= {node.name for node in view.policy.nodes}
    serves = view.store.reachable and view.server.run is PostgresRunState.PRIMARY
    return there and serves and not is_cluster_busy(view)


def etcd_quota_warnings(view: View) -> list[str]:
    """A warning when this node's member has filled half of its quota."""
    room = view.store_room
    return [
        f"etcd on {each.node} has filled {each.size / room.quota:.0%} of its quota"
        for each in room.members
        if each.node == view.me.name and each.size >= room.quota * _ALERT
    ]
