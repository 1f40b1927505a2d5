"""A leader whose disk is nearly full requests a switchover to a standby with free space.

On a full disk every INSERT fails, and PostgreSQL may keep running like that. So the leader asks at
`disk_floor`, below which no node is promoted, while there is still space for a clean stop.
"""

from dataclasses import replace
from typing import Final

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.operator_requests import find_request
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.successor import find_successor
from flightmode.model.cluster.action import Ask
from flightmode.model.cluster.cluster_state import FULL_DISK_ID, ClusterRequest, RequestKind
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.old_sentences import DISK_FULL
from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.cluster.view import View

_ROOMY: Final = 5
"""The standby needs this multiple of `disk_floor` free, because its disk fills just as fast."""
_AGAIN_S: Final = 60.0
_EXPIRES_S: Final = 60.0


def switch_over_if_disk_full(view: View) -> Decision | None:
    """Request a switchover if the disk is nearly full.

    Returns None if there is enough space, or if a switchover would not help.
    """
    state, policy, successor = cluster_state_of(view), view.policy, find_successor(view)
    if view.server.disk_free >= policy.disk_floor or successor is None or state.pause is not None:
        return None
    member, asked_s = view.store.find_member(successor), view.memory.moved_out_s
    if member is None or member.disk_free < _ROOMY * policy.disk_floor:
        return None
    if asked_s is not None and view.now_s - asked_s < _AGAIN_S:
        return None
    if find_request(view, RequestKind.SWITCHOVER) is not None or _took_over_from_full_disk(view):
        return None
    request = ClusterRequest(
        id=f"{FULL_DISK_ID}{state.term}-{view.wall_s:.0f}",
        kind=RequestKind.SWITCHOVER,
        node=None,
        asked_by=f"{view.me.name}, {DISK_FULL}",
        expires_wall_s=view.wall_s + _EXPIRES_S,
    )
    why = f"this disk is nearly full and {successor} has space: asking for a switchover"
    memory = replace(view.memory, moved_out_s=view.now_s)
    return make_decision(view, "leading: no room", why, Ask(request), memory=memory, wake_s=SOON_S)


def _took_over_from_full_disk(view: View) -> bool:
    """Whether this node recently became leader because the previous leader's disk was full.

    A workload that fills each disk in turn must not move the lead back and forth.
    """
    state = cluster_state_of(view)
    return state.term_cause.kind == TermKind.FULL_DISK and view.wall_s - state.since_wall_s < view.policy.crash_window_s
