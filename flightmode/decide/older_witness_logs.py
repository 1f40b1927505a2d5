"""Chooses the witness's older logs that have WAL which a fetch of its newest log has not given (S14)."""

from collections.abc import Sequence

from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.model.timeline import TimelineHistory
from flightmode.model.witness_wal import FetchedWal, ListedLog


def may_lack_older_wal(newest: FetchedWal, history: TimelineHistory, since: Lsn) -> bool:
    """Whether the newest log begins after `since`, or has not yet reached its own timeline."""
    fork = history.ancestors[-1].end if history.ancestors else NOWHERE
    return since < newest.begin or max(since, newest.end) < fork


def choose_older_logs(
    logs: Sequence[ListedLog], newest: FetchedWal, history: TimelineHistory, since: Lsn
) -> list[tuple[ListedLog, bool]]:
    """Return those with more WAL of `history` after `since`, the newest first, and whether each may be used.

    The fetch has compared each log that overlaps its begin, or its end on the same timeline.  One that it has
    not joined may have other WAL at the same positions.
    """
    chosen = []
    for log in reversed(logs):
        if log.system_identifier != newest.system_identifier or log.timeline not in history.timelines:
            continue
        begin, end = max(log.begin, since), min(log.end, history.timeline_end_lsn(log.timeline) or log.end)
        if begin < min(end, newest.begin):
            chosen.append((log, end <= newest.begin))
        elif log.timeline != newest.timeline and max(begin, newest.end) < end:
            chosen.append((log, True))
    return chosen
