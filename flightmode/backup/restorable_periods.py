"""Decides which backups count, and which moments can be restored (B6)."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from flightmode.model.backups.backup_archive import BackupReport, BaseBackup, LineageBranch, RehearsalReport, WalReport
from flightmode.model.wal.longest_history import Base, Copy, WalRange, find_shared_end
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, TimelineSwitch

_ROUNDED_S: Final = 1.0
"""pgBackRest rounds the time at which a backup ended down to a second."""
_SEAM_S: Final = 0.002
"""A branch that resumes another begins within this time of its newest moment."""


@dataclass(frozen=True, slots=True)
class WalPositionSample:
    """What had been written at a moment."""

    wall_s: float
    position: Lsn


@dataclass(frozen=True, slots=True)
class RestorableSpan:
    """A period in which every point in time can be restored."""

    from_wall_s: float
    to_wall_s: float
    abandoned: bool = False
    """true: the cluster has left this history since, by a forced failover or a restore in place."""


def newest_restorable_time(samples: Iterable[WalPositionSample], until: Lsn, before_s: float | None) -> float | None:
    """Return the newest moment whose commits are all before `until`.

    `before_s` is the one that was known before.
    """
    known = [each.wall_s for each in samples if each.position <= until]
    return max(known if before_s is None else [*known, before_s], default=None)


def earliest_restore_time(backup: BaseBackup) -> float:
    """Return the first moment to which this backup can certainly be restored."""
    return backup.ended_wall_s + _ROUNDED_S


def backups_on_timeline(history: TimelineHistory, backups: Iterable[BaseBackup]) -> tuple[BaseBackup, ...]:
    """Return the backups that lead to the end of `history`.

    A cluster that went back to an earlier moment also has backups of the time that it abandoned.
    """
    return tuple(each for each in backups if history.contains_position(each.timeline, each.stop))


def usable_backups(branch: LineageBranch, backups: Iterable[BaseBackup]) -> tuple[BaseBackup, ...]:
    """Return the backups that count (B5): undamaged, on this branch, and with their WAL stored."""
    return tuple(
        each
        for each in backups_on_timeline(branch.history, backups)
        if not (each.damaged or each.unreadable)
        and branch.since <= each.start
        and each.stop <= branch.until
        and not any(gap.begin < each.stop and each.start < gap.end for gap in branch.gaps)
    )


def list_restorable_copies(name: str, live: LineageBranch, backups: Iterable[BaseBackup]) -> tuple[Copy, ...]:
    """Describe a storage by its newest usable backup and the WAL up to the next gap.  Empty without such a backup."""
    newest = max(usable_backups(live, backups), key=lambda each: each.start, default=None)
    if newest is None:
        return ()
    wal = WalRange(newest.start, min([live.until, *(gap.begin for gap in live.gaps if gap.end > newest.start)]))
    return (Copy(name, live.history, (wal,), (Base(newest.start, newest.stop, newest.label),)),)


def last_rehearsal(
    tried: RehearsalReport | None, kept: BackupReport | None, place: str | None = None
) -> RehearsalReport | None:
    """Return the last rehearsal, unless it has passed with backups that are no longer there.

    A backup that has passed never expires, so the storage is another one, or was emptied.
    A rehearsal of another storage than `place` does not count either.
    """
    if tried is not None and place and tried.place and tried.place != place:
        return None
    if tried is None or tried.passed is None or tried.problem is not None or kept is None:
        return tried
    backups = (*kept.backups, *kept.abandoned)
    stays = any(x.full_backup_label == tried.passed or x.began_wall_s < tried.wall_s for x in backups)
    return tried if stays else None


def reported_branches(stored: WalReport, backups: Sequence[BaseBackup]) -> tuple[LineageBranch, ...]:
    """Return the branches of a report.  An older release only reports the live one."""
    if stored.lineage is not None:
        return stored.lineage.branches
    # It lists only backups of the live history, so any history through all of them will do.
    ends = sorted({each.timeline: each.stop for each in backups}.items())
    history = TimelineHistory(ends[-1][0] + 1 if ends else 1, tuple(TimelineSwitch(*each) for each in ends))
    newest_s = stored.newest_wall_s
    return (LineageBranch(history, until=stored.until, newest_wall_s=newest_s, gaps=stored.gaps),)


def restorable_spans(backups: Sequence[BaseBackup], branches: Sequence[LineageBranch]) -> tuple[RestorableSpan, ...]:
    """Return the restorable periods, oldest first.  `backups`: those of all branches."""
    backups = sorted(backups, key=lambda each: each.ended_wall_s)
    spans = list[RestorableSpan]()
    for branch in branches:
        abandoned = _is_abandoned(branch, branches[-1])
        for from_s, to_s in _periods_between_gaps(branch, usable_backups(branch, backups)):
            last = spans[-1] if spans and from_s == branch.began_wall_s else None
            if last is not None and last.abandoned == abandoned and from_s <= last.to_wall_s + _SEAM_S:
                spans[-1] = replace(last, to_wall_s=to_s)
            else:
                spans.append(RestorableSpan(from_s, to_s, abandoned))
    return tuple(spans)


def _is_abandoned(branch: LineageBranch, live: LineageBranch) -> bool:
    """A start after a power cut may begin a branch too (S15), and that keeps all the stored WAL."""
    return find_shared_end(branch.history, live.history, branch.until) < branch.until


def _periods_between_gaps(branch: LineageBranch, backups: Sequence[BaseBackup]) -> Iterator[tuple[float, float]]:
    """A gap ends a period.  The first backup that began after the gap begins the next."""
    if branch.newest_wall_s is None:
        return
    begin = Lsn(0)
    for gap in (*branch.gaps, None):
        fits = [each for each in backups if each.start >= begin]
        to_s = branch.newest_wall_s
        if gap is not None:
            fits = [each for each in fits if each.stop <= gap.begin]
            begin = gap.end
            # A gap that lies ahead of the stored WAL has cost nothing yet.
            to_s = to_s if gap.begin >= branch.until else min(to_s, gap.from_wall_s)
        from_s = max(earliest_restore_time(fits[0]), branch.began_wall_s) if fits else None
        if from_s is not None and from_s <= to_s:
            yield from_s, to_s
