"""Handles a leader whose PostgreSQL runs but is unusable, because it or its disk hangs (S10)."""

from dataclasses import replace

from flightmode.decide.builders import SOON_S, make_decision
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.decide.successor import find_successor, is_crash_looping
from flightmode.model.cluster.action import KillRemnants
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState

# A primary without a successor gets this multiple of `hang_after_s`, because it may still be
# serving its open sessions.
_TIMES_ALONE = 5
# A starting server gets this multiple, because it first removes old temporary files.  One that was
# recently restarted for hanging gets a further multiple.
_TIMES_STARTING = 15
_TIMES_AGAIN = 15


def kill_hung_primary(view: View) -> Decision | None:
    """Kill a primary that accepts no new connection, or whose disk accepts no write (S10).

    It gets SIGKILL at once, because a frozen postmaster handles no other signal. The leader then
    proceeds as after a crash: a standby takes over, or PostgreSQL restarts in place.
    """
    policy, memory = view.policy, view.memory
    if view.probe.failing_since_s is None or policy.hang_after_s <= 0:
        return None
    if cluster_state_of(view).pause is not None or is_starting_or_stopping(view):
        return None
    successor = find_successor(view)
    limit_s = policy.hang_after_s * (_solo_timeout_factor(view) if successor is None else 1)
    if successor is None or is_crash_looping(view):
        before_s = memory.started_anew_s
        if before_s is None or view.now_s - before_s >= policy.crash_window_s:
            memory = replace(memory, started_anew_s=view.now_s)
        elif view.now_s - before_s >= policy.hang_after_s:
            # The last restart did not cure the hang, so another one is unlikely to.
            limit_s *= _TIMES_AGAIN
    hangs_s = _no_connection_s(view) if successor is None else _probe_failing_s(view)
    if hangs_s < limit_s:
        return None
    then = f"{successor} can take over at once" if successor else "no standby can take over"
    why = f"PostgreSQL hangs ({view.probe.why}) and {then}: killing PostgreSQL"
    return build_kill_decision(view, "leading: hung", why, memory)


def build_kill_decision(view: View, rule: str, why: str, memory: DecisionMemory) -> Decision:
    """Kill the primary.  From now on it counts as dying, even if it still appears to run."""
    memory = replace(memory, crashed=True, starting_since_s=None, dying_since_s=view.now_s)
    kill = KillRemnants(cluster_state_of(view).term)
    return make_decision(view, rule, why, kill, memory=memory, wake_s=SOON_S)


def _solo_timeout_factor(view: View) -> int:
    return _TIMES_STARTING if view.server.run is PostgresRunState.STARTING else _TIMES_ALONE


def _probe_failing_s(view: View) -> float:
    """Return how long PostgreSQL has failed its probes since it became the primary."""
    if view.server.run not in (PostgresRunState.PRIMARY, PostgresRunState.SILENT):
        return 0.0
    return _hang_duration_s(view, view.probe.failing_since_s, view.memory.primary_since_s)


def _no_connection_s(view: View) -> float:
    """Return how long PostgreSQL has accepted no new connection.

    Only this counts when no standby can take over: a slow disk still serves, and a stalled disk may
    recover at any moment. But a hung postmaster can't apply a setting that stops commits from
    waiting for a lost standby, and can't let that standby reconnect.
    """
    if view.server.run not in (PostgresRunState.PRIMARY, PostgresRunState.SILENT, PostgresRunState.STARTING):
        return 0.0
    begun_s, starting_s = view.memory.primary_since_s, view.memory.starting_since_s
    return _hang_duration_s(view, view.probe.deaf_since_s, starting_s if begun_s is None else begun_s)


def _hang_duration_s(view: View, since_s: float | None, begun_s: float | None) -> float:
    """Return the time from `since_s` to the last failed probe. Nothing later is known yet.

    Failures before `begun_s` don't count, because they concern an earlier PostgreSQL process.
    """
    until_s = view.probe.failed_s
    if since_s is None or until_s is None:
        return 0.0
    return until_s - (since_s if begun_s is None else max(since_s, begun_s))


def is_starting_or_stopping(view: View) -> bool:
    """Whether a start or stop job is running.

    Any other job of a leader needs PostgreSQL, and hangs when PostgreSQL hangs. Such a job must
    delay neither the kill nor a handover.
    """
    return view.job is not None and view.job.kind in (JobKind.START, JobKind.STOP)
