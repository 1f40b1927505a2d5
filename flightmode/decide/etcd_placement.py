"""Chooses the host for etcd's leader: never the primary's, or one host failure would take both.

If both fail together, no node can claim until etcd has elected a new leader, in a second or two.
Safety does not depend on this, so it is done only when there is nothing else to do.
"""

from flightmode.model.etcd_placement import Placement
from flightmode.model.member import NodeKind
from flightmode.model.server import Run
from flightmode.model.view import View


def better_place(view: View, etcd: Placement) -> str | None:
    """Return the node that should take over etcd's leadership, or None to leave it where it is.

    Only the cluster's leader asks for a move, and only while the cluster is quiet. During a
    suspected failure etcd may be holding an election, and a move would disturb it further.
    """
    state = view.store.state
    if not view.store.reachable or state is None or state.leader != view.me.name:
        return None
    if etcd.leader != view.me.name or view.server.run is not Run.PRIMARY or anything_on(view):
        return None
    others = [node for node in view.policy.nodes if node.name in etcd.well]
    witnesses = [node.name for node in others if node.kind is NodeKind.WITNESS]
    standbys = [node.name for node in others if node.name != view.me.name]
    return next(iter((*witnesses, *standbys)), None)


def anything_on(view: View) -> bool:
    """Whether a suspicion, handover, pause, request, job or swap of unknown outcome is pending."""
    suspected = any(seen.member.suspects is not None for seen in view.store.members)
    state = view.store.state
    changing = state is not None and (state.handover is not None or state.pause is not None)
    doubtful = view.store.in_doubt is not None
    return suspected or changing or doubtful or bool(view.store.requests) or view.job is not None
