"""Explains that the fence stopped PostgreSQL, so that the stop is not reported as a crash."""

from typing import Final

from flightmode.model.cluster.cluster_state import LeaderStopReason
from flightmode.model.cluster.view import View

_WHY: Final = {
    "deadline": "no renewal was confirmed in time",
    "clock jump": "the machine was frozen, or its clock was changed",
    "void": "the agent revoked it",
}


def explain_fence_stop(view: View) -> str | None:
    """Return a message on why the fence stopped PostgreSQL, or None if the fence did not."""
    fence, state = view.fence, view.store.state
    ours = state is not None and fence.term == state.term
    if not (view.memory.fenced or (ours and fence.expired)):
        return None
    why = _WHY.get(fence.ended_by or "", "the reason is no longer known")
    load = f" while {view.survey.load}" if view.survey.load else ""
    return f"the fence stopped PostgreSQL here, because its permission had ended ({why}){load}"


def build_stop_record(view: View, what: str) -> LeaderStopReason:
    """Record why this leader hands over.  `what` is "died", or what PostgreSQL does not do."""
    me = view.me.name
    if what != "died":
        text = f"PostgreSQL on {me} {what.replace('does', 'did')}"
    elif explain_fence_stop(view):
        why = _WHY.get(view.fence.ended_by or "", "its permission had ended")
        text = f"the fence of {me} stopped PostgreSQL ({why})"
    elif not view.fence.reachable:
        text = f"the fence of {me} did not answer"
    elif not view.memory.crashed:
        text = f"PostgreSQL could not run on {me}"
    else:
        text = f"PostgreSQL on {me} crashed, or hung and was killed"
    return LeaderStopReason(view.wall_s, text, view.survey.load)
