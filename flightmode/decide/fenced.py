"""Explains that the fence stopped PostgreSQL, so that the stop is not reported as a crash."""

from typing import Final

from flightmode.model.view import View

_WHY: Final = {
    "deadline": "no renewal was confirmed in time",
    "clock jump": "this machine was frozen, or its clock was changed",
    "void": "the agent revoked it",
}


def stopped_by_fence(view: View) -> str | None:
    """Return a message on why the fence stopped PostgreSQL, or None if the fence did not."""
    fence, state = view.fence, view.store.state
    ours = state is not None and fence.term == state.term
    if not (view.memory.fenced or (ours and fence.expired)):
        return None
    why = _WHY.get(fence.ended_by or "", "the reason is no longer known")
    return f"the fence stopped PostgreSQL here, because its permission had ended ({why})"
