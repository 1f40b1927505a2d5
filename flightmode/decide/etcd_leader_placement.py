"""Chooses the host for etcd's leader: never the primary's, or one host failure would take both.

If both fail together, no node can claim until etcd has elected a new leader, in a second or two.
The witness is the best place, unless it is far away: each step of a takeover calls etcd's leader.
Safety does not depend on this, so it is done only when there is nothing else to do.
"""

from math import inf

from flightmode.model.cluster.etcd_leader_location import EtcdLeaderLocation
from flightmode.model.cluster.member import NodeKind
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState

_FARTHER_MS = 50
"""A witness this much farther away than the standby adds about a second to a takeover's 25 round
trips.  That is about what etcd's election adds to the loss of a standby whose member leads."""


def better_etcd_leader(view: View, etcd: EtcdLeaderLocation) -> str | None:
    """Return the node that should take over etcd's leadership, or None to leave it where it is.

    Only the cluster's leader asks for a move, and only while the cluster is quiet. During a
    suspected failure etcd may be holding an election, and a move would disturb it further.
    """
    state = view.store.state
    if not view.store.reachable or state is None or state.leader != view.me.name:
        return None
    if etcd.leader is None or view.server.run is not PostgresRunState.PRIMARY or is_cluster_busy(view):
        return None
    others = [node for node in view.policy.nodes if node.name in etcd.well]
    witnesses = [node.name for node in others if node.kind is NodeKind.WITNESS]
    standbys = [node.name for node in others if node.name != view.me.name]
    usual = next(iter((*witnesses, *standbys)), None) if etcd.leader == view.me.name else None
    place = usual or etcd.leader
    trips_ms = {each.to: each.ms for each in view.listening.round_trips}
    if place in witnesses and place in trips_ms:
        for name in standbys:
            if name in state.sync and trips_ms.get(name, inf) + _FARTHER_MS <= trips_ms[place]:
                return name
    return usual


def is_cluster_busy(view: View) -> bool:
    """Whether a suspicion, handover, pause, request, job or swap of unknown outcome is pending."""
    suspected = any(seen.member.suspects is not None for seen in view.store.members)
    state = view.store.state
    changing = state is not None and (state.handover is not None or state.pause is not None)
    doubtful = view.store.in_doubt is not None
    return suspected or changing or doubtful or bool(view.store.requests) or view.job is not None
