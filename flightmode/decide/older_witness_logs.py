"""Chooses the witness's older logs that have WAL which its newest log, or the leader, lacks (S14, S15)."""

from collections.abc import Sequence

from flightmode.model.backups.witness_wal import FetchedWal, ListedLog, LogTail
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory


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


def list_logs_with_more(
    logs: Sequence[ListedLog], newest: FetchedWal, history: TimelineHistory, since: Lsn
) -> list[tuple[ListedLog, Lsn]]:
    """Return the older logs with WAL of `history` that `newest` lacks, each with the end of that WAL."""
    found = []
    for log in reversed([each for each in logs if each.begin < each.end][:-1]):
        if log.system_identifier != newest.system_identifier or log.timeline not in history.timelines:
            continue
        is_replaced = log.may_differ and log.timeline == newest.timeline
        limit = newest.end if is_replaced else history.timeline_end_lsn(log.timeline) or log.end
        begin, end = max(log.begin, since), min(log.end, limit)
        if begin < end and (begin < newest.begin or newest.end < end):
            found.append((log, end))
    return found


def list_log_tails(logs: Sequence[ListedLog], state: ClusterState, history: TimelineHistory) -> list[LogTail]:
    """Return the logs that go on after a fork which has skipped a number.

    Only the skip's own record gives a tail up.  A change of leader looks the same if its order has failed.
    """
    tails = []
    ours = [each for each in logs if each.system_identifier == state.system_identifier]
    for log in ours:
        fork = history.timeline_end_lsn(log.timeline)
        if fork is not None and max(fork, log.begin) < log.end and history.find_skip_after(log.timeline):
            is_same_wal = log.timeline in history.timelines and not log.may_differ
            is_given_up = state.is_tail_given_up(history, log.timeline)
            tails.append(LogTail(log, fork if is_same_wal else None, not is_given_up))
    return tails
