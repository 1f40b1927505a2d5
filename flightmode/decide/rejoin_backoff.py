"""Spaces out the attempts of a node that fails to rejoin (S9).

Each clone costs the primary a checkpoint and a read of all its files.  So the wait grows with the time for which the
attempts have failed, up to a limit: once the cause is gone, the node must still return by itself.
"""

from dataclasses import replace
from typing import Final

from flightmode.decide.builders import early_exit_error, make_decision
from flightmode.decide.needs_wal_from_backup import has_refill_failed
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import PostgresRunState

_LONGEST_WAIT_S: Final = 120.0
_LONGEST_WAIT_IN_REQUEST_S: Final = 20.0
"""A person waits for the outcome, and can't ask a second time while the request is open."""
_RUNS_WELL_S: Final = 10.0
"""A server with damaged data may answer for a few seconds after each start."""
_ATTEMPTS: Final = (JobKind.CLONE, JobKind.REWIND, JobKind.START)
_JOBS: Final = (*_ATTEMPTS, JobKind.REFILL, JobKind.STOP)
_DOWN: Final = (PostgresRunState.STOPPED, PostgresRunState.ABSENT)


def track_rejoin_failures(view: View, memory: DecisionMemory) -> DecisionMemory:
    """Note since when this node has failed to run as a standby.  A person's request resets that time."""
    since_s = memory.failing_since_s
    if since_s is None:
        is_failing = view.server.failure is not None or find_failed_attempt(view, memory) is not None
        return replace(memory, failing_since_s=view.now_s) if is_failing else memory
    is_requested = memory.task is not None and since_s < memory.task_since_s
    return replace(memory, failing_since_s=None) if is_requested or _runs_well(view) else memory


def _runs_well(view: View) -> bool:
    server = view.server
    if server.run is not PostgresRunState.STANDBY:
        return False
    start = view.job_result(JobKind.START)
    has_lasted = start is None or view.now_s - start.ended_s >= _RUNS_WELL_S
    return has_lasted and (server.starved or (server.receiver is not None and server.receiver.streaming))


def find_failed_attempt(view: View, memory: DecisionMemory) -> JobResult | None:
    """Return this term's last job, if it is a failed attempt to rejoin.  A start has failed if PostgreSQL is down."""
    if view.server.run not in _DOWN or view.job is not None:
        return None
    jobs = [job for job in view.results if job.kind in _JOBS and job.term == memory.term]
    last_job = max(jobs, key=lambda job: job.ended_s, default=None)
    if last_job is None or last_job.kind not in _ATTEMPTS:
        return None
    return last_job if last_job.error is not None or last_job.kind == JobKind.START else None


def await_next_attempt(view: View, leader: MemberRecord | None) -> Decision | None:
    """Wait after a failed attempt, and report its error.  `leader` is None unless it runs as primary."""
    attempt = find_failed_attempt(view, view.memory)
    if attempt is None or (view.memory.task is not None and attempt.ended_s < view.memory.task_since_s):
        return None
    if attempt.error is None and leader is not None and has_refill_failed(view):
        return None
    wait_s = _compute_wait_s(view, attempt, leader)
    if view.now_s - attempt.ended_s >= wait_s:
        return None
    why = f"the last attempt to rejoin failed; trying again after {wait_s:.0f} s"
    return make_decision(view, "rejoin: failed", why, problem=attempt.error or early_exit_error(view, wait_s))


def _compute_wait_s(view: View, attempt: JobResult, leader: MemberRecord | None) -> float:
    since_s = view.memory.failing_since_s
    if since_s is None or leader is None:
        # Without a primary, this node may be needed to take over.
        return view.policy.job_retry_s
    longest_s = _LONGEST_WAIT_S if view.memory.task is None else _LONGEST_WAIT_IN_REQUEST_S
    return max(view.policy.job_retry_s, min((attempt.ended_s - since_s) / 2, longest_s))
