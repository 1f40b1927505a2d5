"""Chooses the witness's older logs that have WAL which its newest log, or the leader, lacks (S14, S15)."""

from collections.abc import Sequence
from typing import Final

from flightmode.model.cluster_state import LONGEST, ClusterState
from flightmode.model.lsn import NOWHERE, WAL_PAGE_BYTES, Lsn
from flightmode.model.timeline import TimelineHistory
from flightmode.model.witness_wal import FetchedWal, ListedLog

_LONG_RECORD_BYTES: Final = 34 * WAL_PAGE_BYTES
"""A record has images of at most 33 pages."""


def may_lack_older_wal(newest: FetchedWal, history: TimelineHistory, since: Lsn) -> bool:
    """Whether the newest log begins after `since`, or has not yet reached its own timeline."""
    fork = history.ancestors[-1].end if history.ancestors else NOWHERE
    return since < newest.begin or max(since, newest.end) < fork


def choose_older_logs(
    logs: Sequence[ListedLog], newest: FetchedWal, history: TimelineHistory, since: Lsn
) -> list[tuple[ListedLog, bool]]:
    """Return those with more WAL of `history` after `since`, the newest first, and whether each may be used.

    The fetch has compared each log that overlaps its start, or its end on the same timeline.  One that it has
    not joined may have other WAL at the same positions.
    """
    chosen = []
    for log in reversed(logs):
        if log.system_identifier != newest.system_identifier or log.timeline not in history.timelines:
            continue
        begin, end = max(log.begin, since), min(log.end, history.timeline_end_lsn(log.timeline) or log.end)
        if begin < min(end, newest.begin):
            chosen.append((log, end <= newest.begin and not log.may_differ))
        elif log.timeline != newest.timeline and max(begin, newest.end) < end:
            chosen.append((log, not log.may_differ))
    return chosen


def list_logs_ahead(logs: Sequence[ListedLog], state: ClusterState, history: TimelineHistory) -> tuple[int, ...]:
    """Return the numbers of the logs with WAL beyond the fork that a leader's start has made.

    The witness only gets flushed WAL, so a disk has lost that.  But an honest disk's WAL may end inside
    a record, at the end of a page.  A person has chosen the fork of a forced failover or a restore.
    """
    is_of_start = state.timeline == history.timeline and (state.previous is None or LONGEST in state.reason)
    if not is_of_start or not history.ancestors or (fork := history.ancestors[-1]).timeline + 1 == history.timeline:
        return ()
    ours = (x for x in logs if (x.system_identifier, x.timeline) == (state.system_identifier, fork.timeline))
    return tuple(x.number for x in ours if x.end - fork.end > (0 if x.end % WAL_PAGE_BYTES else _LONG_RECORD_BYTES))
