"""Finds gaps in the stored WAL of this cluster's own history.

A promoted standby never archives what the old primary left, because its receiver has marked those
segments as done.  So the leader compares segment names, and stores the missing ones itself.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import pairwise
from typing import Final, TypeVar

from flightmode.model.backups.backup_archive import (
    ArchiveGap,
    ArchiveGapCause,
    Lineage,
    WalReport,
    WalSegment,
    expected_segments,
)
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name

T = TypeVar("T")

ALARM_S: Final = 86400.0
"""How long damage is an alarm.  The gap itself stays in `backup list` until it expires."""
_READ_DAYS: Final = 30
_MOST_GAPS: Final = 50
"""Each report in etcd has all gaps.  Thousands would fill etcd, and the cluster depends on it."""
_TOLD: Final = {
    ArchiveGapCause.MISSING: "has disappeared from the backup storage",
    ArchiveGapCause.DAMAGED: "can't be read back from the backup storage",
    ArchiveGapCause.FOREIGN: "is stored with other content than this cluster wrote",
}


def history_file_names(history: TimelineHistory) -> tuple[str, ...]:
    """Return the names of a history's .history files.  The first timeline has none."""
    return tuple(history_file_name(each) for each in history.timelines if each > 1)


def find_missing_segments(
    history: TimelineHistory, since: int, until: int, size: int, stored: Collection[str]
) -> tuple[WalSegment, ...]:
    """Return the segments that are not stored, oldest first."""
    wanted = expected_segments(history, since, until, size)
    return tuple(each for each in wanted if each.file_name(size) not in stored)


def gap_cause_by_segment(gaps: Iterable[ArchiveGap], size: int) -> dict[int, ArchiveGapCause]:
    """Map the number of each segment in these gaps to its cause."""
    return {n: gap.cause for gap in gaps for n in range(gap.begin // size, gap.end // size)}


def merge_into_ranges(causes: Mapping[int, ArchiveGapCause], size: int) -> list[tuple[Lsn, Lsn, ArchiveGapCause]]:
    """Return the range and the cause of each run of segments with one cause, oldest first.

    If there are too many runs, the closest ones of absent segments become one.
    """
    runs: list[tuple[Lsn, Lsn, ArchiveGapCause]] = []
    for number, cause in sorted(causes.items()):
        begin, end = Lsn(number * size), Lsn((number + 1) * size)
        if runs and runs[-1][1:] == (begin, cause):
            begin = runs.pop()[0]
        runs.append((begin, end, cause))
    # The next listing clears these causes for a file that is stored.  Other causes would stick.
    between = sorted(
        (after[0] - before[1], at)
        for at, (before, after) in enumerate(pairwise(runs))
        if before[2] is after[2] and after[2] in (ArchiveGapCause.MISSING, ArchiveGapCause.LOST)
    )
    closest = between[: max(len(runs) - _MOST_GAPS, 0)]
    for at in sorted((at for _, at in closest), reverse=True):
        runs[at : at + 2] = [(runs[at][0], *runs[at + 1][1:])]
    return runs


def known_gap_found_time(gaps: Iterable[ArchiveGap], begin: Lsn, end: Lsn, cause: ArchiveGapCause) -> float | None:
    """Return when a known gap with this cause was found that covers the range.  None: none does."""
    covers = (x for x in gaps if x.cause is cause and x.begin <= begin and end <= x.end)
    return next((each.found_wall_s for each in covers), None)


def segments_to_verify_on_day(stored: Sequence[T], day: int, at_least: int) -> Sequence[T]:
    """Return the segments to read back on that day (B7).  Each has its turn within a month."""
    count = max(at_least, -(-len(stored) // _READ_DAYS))
    parts = max(1, -(-len(stored) // count))
    return stored[day % parts * count :][:count]


def describe_reported_damage(stored: WalReport | None, wall_s: float) -> str | None:
    """Like `describe_wal_damage`, for the leader's report.  That also knows of an emptied storage."""
    if stored is None:
        return None
    if stored.emptied_wall_s is not None and wall_s - stored.emptied_wall_s < ALARM_S:
        return "all earlier backups have disappeared from the backup storage"
    return describe_wal_damage(stored.lineage, wall_s)


def describe_wal_damage(lineage: Lineage | None, wall_s: float) -> str | None:
    """Say in one sentence which stored WAL was found damaged lately.  None: none was."""
    branches = () if lineage is None else lineage.branches
    found = [
        gap
        for branch in branches
        for gap in branch.gaps
        if gap.cause is not ArchiveGapCause.LOST and wall_s - gap.found_wall_s < ALARM_S
    ]
    if not found:
        return None
    gap = max(found, key=lambda each: each.found_wall_s)
    return f"the WAL from {gap.begin} to {gap.end} {_TOLD[gap.cause]}"
