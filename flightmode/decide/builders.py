"""Helpers that build a Decision."""

from dataclasses import replace

from flightmode.errors import PostgresStartFailed
from flightmode.model.cluster.action import Action
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.view import JobKind, View

AT_ONCE_S = 0.001
"""The delay after a step of a failover that is usually complete once its action returns."""

SOON_S = 0.02
"""The delay until the next iteration when a step is about to finish."""

IDLE_S = 0.5
"""The delay until the next iteration when nothing is expected. No delay is longer."""

_WAITING_S = 0.1
"""The longest delay during a start or a promotion. No client can write until its end is seen."""


def make_decision(
    view: View,
    rule: str,
    why: str,
    *actions: Action,
    memory: DecisionMemory | None = None,
    wake_s: float = IDLE_S,
    problem: str | None = None,
) -> Decision:
    """Build a Decision. It keeps the view's memory unless `memory` is given."""
    return Decision(rule, why, actions, view.memory if memory is None else memory, wake_s, problem)


def backoff_delay_s(waited_s: float, least_s: float = SOON_S) -> float:
    """Return the delay until the next iteration, which grows with the time already waited.

    A long wait is unlikely to end in the next moment, and each poll loads a server that is busy
    with recovery.
    """
    return min(_WAITING_S, max(least_s, waited_s / 10))


def prepend_actions(decision: Decision, *actions: Action) -> Decision:
    """Return the decision with `actions` in front of its own."""
    return replace(decision, actions=(*actions, *decision.actions)) if actions else decision


def early_exit_error(view: View, within_s: float | None = None) -> str | None:
    """Return an error if PostgreSQL exited within `within_s`, or else `job_retry_s`, of a start in this term.

    Call this only while PostgreSQL is stopped. Returns None if a stop, clone, refill or rewind has
    ended since the start, because that job explains why it is down.
    """
    started = view.job_result(JobKind.START)
    if started is None or started.error is not None or started.term != view.memory.term:
        return None
    ours = (JobKind.STOP, JobKind.CLONE, JobKind.REFILL, JobKind.REWIND)
    if any((result := view.job_result(kind)) and result.ended_s > started.ended_s for kind in ours):
        return None
    if view.now_s - started.ended_s >= (within_s or view.policy.job_retry_s):
        return None
    said = f": {view.server.last_words}" if view.server.last_words else ""
    return PostgresStartFailed.with_code(f"PostgreSQL was started and exited before it came up{said}")


def recent_job_error(view: View, *kinds: str) -> str | None:
    """The error of a job of these kinds that failed less than `job_retry_s` ago in this term."""
    for kind in kinds:
        result = view.job_result(kind)
        if (
            result is not None
            and result.error is not None
            and result.term == view.memory.term
            and view.now_s - result.ended_s < view.policy.job_retry_s
        ):
            return result.error
    return None
