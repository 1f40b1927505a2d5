"""Finds the standby that could take over at once, and decides whether a takeover would help."""

from flightmode.decide.member_freshness import is_member_fresh
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.model.cluster.member import NO_FENCE
from flightmode.model.cluster.view import View
from flightmode.model.postgres.postgres_state import PostgresRunState


def find_successor(view: View) -> str | None:
    """Return the promotable standby that could take over at once, or None."""
    return next((name for name in cluster_state_of(view).sync if can_take_over(view, name)), None)


def can_take_over(view: View, name: str) -> bool:
    """Whether that node reports a standby that it could promote now, whatever WAL it has."""
    member = view.store.find_member(name)
    if member is None or not is_member_fresh(view, name):
        return False
    roomy = member.disk_free >= view.policy.disk_floor
    able = member.job is None and member.fence_level != NO_FENCE
    return member.run is PostgresRunState.STANDBY and able and roomy


def crash_loop_guard_message(view: View) -> str | None:
    """Return a message if the crash-loop guard prevents a possible failover, or else None."""
    if not view.memory.crashed or find_successor(view) is None or not is_crash_looping(view):
        return None
    crashes, window_s = view.policy.crashes_max + 1, view.policy.crash_window_s
    return (
        f"{crashes} or more crashes within {window_s / 60:g} minutes, so there is no failover: "
        f"the same cause would crash PostgreSQL on {find_successor(view)} too"
    )


def is_crash_looping(view: View) -> bool:
    """Whether the cluster is in a crash loop (S10).

    A failover would not help then: a query that kills one primary will kill the next one too.
    """
    since_s = view.wall_s - view.policy.crash_window_s
    recent = [at_s for at_s in cluster_state_of(view).crashes_wall_s if at_s > since_s]
    return len(recent) >= view.policy.crashes_max
