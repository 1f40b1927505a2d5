"""Chooses the host for etcd's leader: never the primary's, or one host failure would take both.

If both fail together, no node can claim until etcd has elected a new leader, in a second or two.
Safety does not depend on this, so it is done only when there is nothing else to do.
"""

from flightmode.model.etcd_placement import Placement
from flightmode.model.member import NodeKind
from flightmode.model.server import Run
from flightmode.model.view import View


def better_place(view: View, etcd: Placement) -> str | None:
    """The node whose member should lead etcd instead; None: leave it.

    Only the leader asks for it, of a quiet cluster: while anything is suspect, etcd's own
    election may be under way, and a move would be one disturbance more.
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
    """Whether the cluster is busy, or something is suspect."""
    suspected = any(seen.member.suspects is not None for seen in view.store.members)
    state = view.store.state
    changing = state is not None and (state.handover is not None or state.pause is not None)
    doubtful = view.store.in_doubt is not None
    return suspected or changing or doubtful or bool(view.store.requests) or view.job is not None
