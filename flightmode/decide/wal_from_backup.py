"""Decides whether a standby needs no clone, but only WAL that the backups may have."""

from typing import Final

from flightmode.decide.builders import died_starting
from flightmode.decide.permission import state_of
from flightmode.model.member import Member
from flightmode.model.view import JobKind, JobResult, View

_AGAIN_S: Final = 3600.0
"""Within this time a second try is not worth it: the data are copied."""


def lacks_only_wal(view: View, leader: Member) -> bool:
    """Asked of a standby whose WAL is gone at `leader`.  In doubt it is copied.

    After a forced failover, two timelines may have one number, and the WAL of both would be stored
    under the same names (I2).
    """
    data, history = view.server.data, view.server.history
    tried = view.result(JobKind.REFILL)
    return (
        view.policy.backups
        and not state_of(view).passed_over
        and data is not None
        and data.was_standby
        and data.unfinished is None
        and history is not None
        and history == leader.history
        and (tried is None or view.now_s - tried.ended_s > _AGAIN_S)
    )


def refill_failed(view: View) -> bool:
    """In this term, and the data are still the same.  The new slot does not show what is missing.

    Once the server has started, it tells itself whether it lacks WAL; but not if it ended at once.
    """
    refill = view.result(JobKind.REFILL)
    if refill is None or refill.term != state_of(view).term or _since(view, refill, JobKind.CLONE):
        return False
    if _since(view, refill, JobKind.START):
        return view.now_s - refill.ended_s <= _AGAIN_S and died_starting(view) is not None
    return refill.error is not None


def _since(view: View, refill: JobResult, kind: str) -> bool:
    """Whether a job of that kind has ended well after it."""
    result = view.result(kind)
    return result is not None and result.error is None and result.ended_s >= refill.ended_s
