"""Decides whether a standby needs no clone, but only WAL that the backups may have."""

from typing import Final

from flightmode.decide.builders import early_exit_error
from flightmode.decide.primary_permission import cluster_state_of
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.view import JobKind, JobResult, View

_AGAIN_S: Final = 3600.0
"""A node that lacks WAL again within this time after a refill is cloned instead."""


def lacks_only_wal(view: View, leader: MemberRecord) -> bool:
    """Whether WAL from the backups can repair a standby whose WAL `leader` no longer has.

    If in doubt, the standby is cloned. After a forced failover, two timelines may have the same
    number, and the WAL of both would be stored under the same names (I2).
    """
    data, history = view.server.data, view.server.history
    tried = view.job_result(JobKind.REFILL)
    return (
        view.policy.backups
        and not cluster_state_of(view).passed_over
        and data is not None
        and data.was_standby
        and data.unfinished is None
        and history is not None
        and history == leader.history
        and (tried is None or view.now_s - tried.ended_s > _AGAIN_S)
    )


def has_refill_failed(view: View) -> bool:
    """Whether a refill failed in this term, and no clone has replaced the data since.

    The new slot on the leader does not show that WAL is missing. A running standby shows that
    itself, but a server that exits at once does not. So such an exit counts as a failed refill.
    """
    refill = view.job_result(JobKind.REFILL)
    if (
        refill is None
        or refill.term != cluster_state_of(view).term
        or _has_succeeded_since_refill(view, refill, JobKind.CLONE)
    ):
        return False
    if _has_succeeded_since_refill(view, refill, JobKind.START):
        return view.now_s - refill.ended_s <= _AGAIN_S and early_exit_error(view) is not None
    return refill.error is not None


def _has_succeeded_since_refill(view: View, refill: JobResult, kind: str) -> bool:
    """Whether a job of this kind has succeeded since the refill ended."""
    result = view.job_result(kind)
    return result is not None and result.error is None and result.ended_s >= refill.ended_s
