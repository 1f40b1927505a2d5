"""Decides which backups count and which periods can be restored (B5, B6), and finds gaps in the archived WAL.

A moment can be restored if a usable backup ended before it, and all WAL from that backup to the
moment is stored. A gap in the WAL therefore ends a restorable period, and the next backup begins a
new one. Commands, alerts and retention all use these rules, so that what is listed as restorable
is restorable.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

from flightmode.model.backups.backup_archive import (
    ArchiveGap,
    ArchiveGapCause,
    BackupReport,
    BaseBackup,
    Lineage,
    LineageBranch,
    RehearsalReport,
    WalReport,
    WalSegment,
    expected_segments,
)
from flightmode.model.wal.longest_history import Base, Copy, WalRange, find_shared_end
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch, history_file_name

DAMAGE_ALARM_S: Final = 86400.0
"""How long damage in the storage raises an alarm. A gap itself stays in `backup list` until it expires."""

_END_ROUNDING_S: Final = 1.0
"""pgBackRest rounds the time at which a backup ended down to a second."""
_SEAM_S: Final = 0.002
"""A branch that resumes another begins within this time of the other's newest moment."""
_MAX_GAPS: Final = 50
"""Every report in etcd lists all gaps. Thousands would fill etcd, on which the cluster depends."""
_VERIFY_WITHIN_DAYS: Final = 30
_DAMAGE_TEXTS: Final = {
    ArchiveGapCause.MISSING: "has disappeared from the backup storage",
    ArchiveGapCause.DAMAGED: "can't be read back from the backup storage",
    ArchiveGapCause.FOREIGN: "is stored with other content than this cluster wrote",
}


# Which backups count


def usable_backups(branch: LineageBranch, backups: Iterable[BaseBackup]) -> tuple[BaseBackup, ...]:
    """Return the backups that count (B5): undamaged, on this branch, and with their own WAL stored."""
    return tuple(
        backup
        for backup in backups_on_timeline(branch.history, backups)
        if not (backup.damaged or backup.unreadable)
        and branch.since <= backup.start
        and backup.stop <= branch.until
        and not overlaps_gap(backup, branch)
    )


def backups_on_timeline(history: TimelineHistory, backups: Iterable[BaseBackup]) -> tuple[BaseBackup, ...]:
    """Return the backups from which recovery can reach the end of `history`.

    A cluster that went back to an earlier moment also has backups of the period that it abandoned.
    """
    return tuple(backup for backup in backups if history.contains_position(backup.timeline, backup.stop))


def overlaps_gap(backup: BaseBackup, branch: LineageBranch) -> bool:
    """Whether some of the WAL that makes the backup consistent lies in a gap."""
    return any(gap.begin < backup.stop and backup.start < gap.end for gap in branch.gaps)


def last_rehearsal(
    rehearsal: RehearsalReport | None, backup_report: BackupReport | None, place: str | None = None
) -> RehearsalReport | None:
    """Return the last rehearsal if it still says something about the stored backups, and otherwise None.

    It does not if it restored from another storage than `place`, or if it passed with backups that
    are no longer there. The backup that passed never expires, so in that case the storage was
    replaced or emptied.
    """
    if rehearsal is None:
        return None
    if place and rehearsal.place and rehearsal.place != place:
        return None
    if rehearsal.passed is None or rehearsal.problem is not None or backup_report is None:
        return rehearsal
    for backup in (*backup_report.backups, *backup_report.abandoned):
        if backup.full_backup_label == rehearsal.passed or backup.began_wall_s < rehearsal.wall_s:
            return rehearsal
    return None


# Which periods can be restored


@dataclass(frozen=True, slots=True)
class RestorableSpan:
    """A period in which every point in time can be restored."""

    from_wall_s: float
    to_wall_s: float
    abandoned: bool = False
    """true: the cluster has left this history since, by a forced failover or a restore in place."""


def restorable_spans(backups: Sequence[BaseBackup], branches: Sequence[LineageBranch]) -> tuple[RestorableSpan, ...]:
    """Return the restorable periods, oldest first. `backups` has the backups of all branches."""
    backups = sorted(backups, key=lambda backup: backup.ended_wall_s)
    spans: list[RestorableSpan] = []
    for branch in branches:
        abandoned = _is_abandoned(branch, branches[-1])
        for from_s, to_s in _periods_between_gaps(branch, usable_backups(branch, backups)):
            span = RestorableSpan(from_s, to_s, abandoned)
            if spans and _continues_span(spans[-1], span, branch):
                spans[-1] = replace(spans[-1], to_wall_s=to_s)
            else:
                spans.append(span)
    return tuple(spans)


def _is_abandoned(branch: LineageBranch, live: LineageBranch) -> bool:
    """Whether the live history lacks some of the branch's stored WAL.

    Not every earlier branch is abandoned: a start after a power cut may begin a branch too (S15),
    and keeps all the stored WAL.
    """
    return find_shared_end(branch.history, live.history, branch.until) < branch.until


def _periods_between_gaps(branch: LineageBranch, backups: Sequence[BaseBackup]) -> Iterator[tuple[float, float]]:
    """Yield the first and last moment of each restorable period of one branch.

    A gap ends a period. The first backup that began after the gap begins the next.
    """
    if branch.newest_wall_s is None:
        return
    previous_gap_end = Lsn(0)
    # None stands for the period after the last gap.
    for gap in (*branch.gaps, None):
        period_backups = [backup for backup in backups if backup.start >= previous_gap_end]
        to_s = branch.newest_wall_s
        if gap is not None:
            period_backups = [backup for backup in period_backups if backup.stop <= gap.begin]
            previous_gap_end = gap.end
            # A gap that lies ahead of the stored WAL has cost nothing yet.
            if gap.begin < branch.until:
                to_s = min(to_s, gap.from_wall_s)
        if not period_backups:
            continue
        from_s = max(earliest_restore_time(period_backups[0]), branch.began_wall_s)
        if from_s <= to_s:
            yield from_s, to_s


def _continues_span(previous: RestorableSpan, span: RestorableSpan, branch: LineageBranch) -> bool:
    """Whether `span` opens its `branch` right where `previous` ends, so that the two are shown as one."""
    return (
        span.from_wall_s == branch.began_wall_s
        and span.abandoned == previous.abandoned
        and span.from_wall_s <= previous.to_wall_s + _SEAM_S
    )


def earliest_restore_time(backup: BaseBackup) -> float:
    """Return the first moment to which this backup can certainly be restored."""
    return backup.ended_wall_s + _END_ROUNDING_S


@dataclass(frozen=True, slots=True)
class WalPositionSample:
    """How far the primary had written WAL at a moment."""

    wall_s: float
    position: Lsn


def newest_restorable_time(samples: Iterable[WalPositionSample], until: Lsn, before_s: float | None) -> float | None:
    """Return the newest moment whose commits all lie before `until`. `before_s` is the previous result."""
    moments = [sample.wall_s for sample in samples if sample.position <= until]
    if before_s is not None:
        moments.append(before_s)
    return max(moments, default=None)


def reported_branches(wal_report: WalReport, backups: Sequence[BaseBackup]) -> tuple[LineageBranch, ...]:
    """Return the branches of the leader's report."""
    if wal_report.lineage is not None:
        return wal_report.lineage.branches

    # A report without lineage has only the live branch, without its history. The backups that were
    # stored with it are all of that branch, so any history that passes through all of them will do.
    stop_by_timeline = {backup.timeline: backup.stop for backup in backups}
    switches = tuple(TimelineSwitch(timeline, stop) for timeline, stop in sorted(stop_by_timeline.items()))
    history = TimelineHistory(max(stop_by_timeline, default=0) + 1, switches)
    live = LineageBranch(history, until=wal_report.until, newest_wall_s=wal_report.newest_wall_s, gaps=wal_report.gaps)
    return (live,)


def list_restorable_copies(name: str, live: LineageBranch, backups: Iterable[BaseBackup]) -> tuple[Copy, ...]:
    """Describe a storage by its newest usable backup and the WAL from there to the next gap.

    The result is empty if the storage has no usable backup.
    """
    newest = max(usable_backups(live, backups), key=lambda backup: backup.start, default=None)
    if newest is None:
        return ()
    later_gap_begins = [gap.begin for gap in live.gaps if gap.end > newest.start]
    wal = WalRange(newest.start, min([live.until, *later_gap_begins]))
    base = Base(newest.start, newest.stop, newest.label)
    return (Copy(name, live.history, (wal,), (base,)),)


# Gaps in the archived WAL


def find_missing_segments(
    history: TimelineHistory, since: int, until: int, size: int, stored: Collection[str]
) -> tuple[WalSegment, ...]:
    """Return the segments numbered from `since` to before `until` whose names are not in `stored`, oldest first.

    A promoted standby never archives what the old primary left unarchived, because its WAL receiver
    has marked those segments as done. So the leader compares names, and archives the missing ones itself.
    """
    expected = expected_segments(history, since, until, size)
    return tuple(segment for segment in expected if segment.file_name(size) not in stored)


def history_file_names(history: TimelineHistory) -> tuple[str, ...]:
    """Return the names of a history's .history files. The first timeline has none."""
    return tuple(history_file_name(timeline) for timeline in history.timelines if timeline > 1)


def gap_cause_by_segment(gaps: Iterable[ArchiveGap], size: int) -> dict[int, ArchiveGapCause]:
    """Map the number of each segment in these gaps to its cause."""
    causes = {}
    for gap in gaps:
        for number in range(gap.begin // size, gap.end // size):
            causes[number] = gap.cause
    return causes


@dataclass(frozen=True, slots=True)
class _GapRange:
    """Consecutive segments that can't be restored, for the same cause."""

    begin: Lsn
    end: Lsn
    cause: ArchiveGapCause


def merge_into_ranges(causes: Mapping[int, ArchiveGapCause], size: int) -> list[tuple[Lsn, Lsn, ArchiveGapCause]]:
    """Return the begin, the end and the cause of each run of segments with the same cause, oldest first."""
    ranges: list[_GapRange] = []
    for number, cause in sorted(causes.items()):
        begin = Lsn(number * size)
        end = Lsn((number + 1) * size)
        if ranges and ranges[-1].end == begin and ranges[-1].cause == cause:
            begin = ranges.pop().begin
        ranges.append(_GapRange(begin, end, cause))
    return [(gap.begin, gap.end, gap.cause) for gap in _join_closest_ranges(ranges)]


def _join_closest_ranges(ranges: Sequence[_GapRange]) -> list[_GapRange]:
    """Join the closest neighbours of absent segments, as far as needed to get down to `_MAX_GAPS` ranges.

    The stored segments between them then count as absent, until the next listing finds them again.
    No listing would clear the other causes, so those ranges are never joined.
    """
    distance_by_index = {}
    for index, (earlier, later) in enumerate(pairwise(ranges)):
        if earlier.cause is later.cause and later.cause in (ArchiveGapCause.MISSING, ArchiveGapCause.LOST):
            distance_by_index[index] = later.begin - earlier.end
    excess = max(len(ranges) - _MAX_GAPS, 0)
    closest = sorted(distance_by_index, key=lambda index: (distance_by_index[index], index))[:excess]

    joined = list(ranges)
    # Work from the end, so that the remaining indexes stay valid.
    for index in sorted(closest, reverse=True):
        later = joined.pop(index + 1)
        joined[index] = _GapRange(joined[index].begin, later.end, later.cause)
    return joined


def known_gap_found_time(gaps: Iterable[ArchiveGap], begin: Lsn, end: Lsn, cause: ArchiveGapCause) -> float | None:
    """Return when the gap with this cause that covers the range was found, or None if there is no such gap."""
    for gap in gaps:
        if gap.cause is cause and gap.begin <= begin and end <= gap.end:
            return gap.found_wall_s
    return None


def segments_to_verify_on_day[T](stored: Sequence[T], day: int, at_least: int) -> Sequence[T]:
    """Return the segments to read back on that day (B7). Every segment has its turn within a month."""
    batch_size = max(at_least, math.ceil(len(stored) / _VERIFY_WITHIN_DAYS))
    batch_count = max(1, math.ceil(len(stored) / batch_size))
    first = (day % batch_count) * batch_size
    return stored[first : first + batch_size]


def describe_reported_damage(wal_report: WalReport | None, wall_s: float) -> str | None:
    """Describe the recent damage in the leader's report: an emptied storage, or damaged WAL. None: there is none."""
    if wal_report is None:
        return None
    if wal_report.emptied_wall_s is not None and wall_s - wal_report.emptied_wall_s < DAMAGE_ALARM_S:
        return "all earlier backups have disappeared from the backup storage"
    return describe_wal_damage(wal_report.lineage, wall_s)


def describe_wal_damage(lineage: Lineage | None, wall_s: float) -> str | None:
    """Say in one sentence which stored WAL was last found damaged. None: none was found recently."""
    if lineage is None:
        return None
    recent_damage = []
    for branch in lineage.branches:
        for gap in branch.gaps:
            # Lost WAL was never stored, so it is no damage to the storage.
            if gap.cause is not ArchiveGapCause.LOST and wall_s - gap.found_wall_s < DAMAGE_ALARM_S:
                recent_damage.append(gap)
    if not recent_damage:
        return None
    latest = max(recent_damage, key=lambda gap: gap.found_wall_s)
    return f"the WAL from {latest.begin} to {latest.end} {_DAMAGE_TEXTS[latest.cause]}"
