"""Finds the standby that could take over at once, and decides whether a takeover would help."""

from flightmode.decide.members import fresh
from flightmode.decide.permission import state_of
from flightmode.model.member import NO_FENCE
from flightmode.model.server import Run
from flightmode.model.view import View


def successor_of(view: View) -> str | None:
    """Return the promotable standby that could take over at once, or None."""
    for name in state_of(view).sync:
        member = view.store.member(name)
        if member is None or not fresh(view, name):
            continue
        roomy = member.disk_free >= view.policy.disk_floor
        able = member.job is None and member.fence_level != NO_FENCE
        if member.run is Run.STANDBY and able and roomy:
            return name
    return None


def spared(view: View) -> str | None:
    """Return a message if the crash-loop guard prevents a possible failover, or else None."""
    if not view.memory.crashed or successor_of(view) is None or not crashes_go_round(view):
        return None
    crashes, window_s = view.policy.crashes_max + 1, view.policy.crash_window_s
    return (
        f"{crashes} or more crashes within {window_s / 60:g} minutes, so there is no failover: "
        f"the same cause would crash PostgreSQL on {successor_of(view)} too"
    )


def crashes_go_round(view: View) -> bool:
    """Whether the cluster is in a crash loop (S10).

    A failover would not help then: a query that kills one primary will kill the next one too.
    """
    since_s = view.wall_s - view.policy.crash_window_s
    recent = [at_s for at_s in state_of(view).crashes_wall_s if at_s > since_s]
    return len(recent) >= view.policy.crashes_max
