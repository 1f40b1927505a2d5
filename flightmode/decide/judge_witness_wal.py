"""Decides whether the witness's WAL may be added to a standby."""

from flightmode.model.timeline import TimelineHistory
from flightmode.model.witness_wal import FetchedWal, StandbyWal


def find_log_misfit(standby: StandbyWal, log: FetchedWal, history: TimelineHistory, term: int) -> str | None:
    """Return why this log, which has `history`, does not continue the standby's WAL.  None: it does.

    `term` is the lost leader's.  An older log may go on beyond a fork, with commits that the
    cluster has given up.
    """
    if log.system_identifier != standby.system_identifier:
        return f"its WAL is of another database, with the system identifier {log.system_identifier}"
    if log.term < term:
        return f"its WAL is of term {log.term}, and the lost primary led term {term}"
    if not _is_on_history(standby, history):
        return (
            f"its WAL, up to {log.end} on timeline {log.timeline}, has another history than this node's, "
            f"which ends at {standby.end} on timeline {standby.history.timeline}"
        )
    return None


def has_more_wal(standby: StandbyWal, log: FetchedWal) -> bool:
    """Whether the log ends after the standby's WAL.  The files of any other would replace WAL with zeros."""
    return log.end > standby.end


def _is_on_history(standby: StandbyWal, history: TimelineHistory) -> bool:
    for own in (standby.history, standby.newest_history):
        if own.timeline not in history.timelines or history.truncate_at(own.timeline) != own:
            return False
    return history.contains_position(standby.history.timeline, standby.end)
