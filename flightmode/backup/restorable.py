"""Which moments can be restored."""

from collections.abc import Sequence
from dataclasses import dataclass

from flightmode.backup.due import covered
from flightmode.model.archive import Backup, Gap, WalReport
from flightmode.model.lsn import Lsn
from flightmode.model.timeline import History


@dataclass(frozen=True, slots=True)
class Sample:
    """What had been written at a moment."""

    wall_s: float
    position: Lsn


def newest(
    samples: Sequence[Sample],
    until: Lsn,
    gaps: Sequence[Gap],
    backups: Sequence[Backup],
    before_s: float | None,
) -> float | None:
    """The newest moment whose changes are all stored; `before_s`: the one that was known before.

    `until`: up to where WAL is stored.  None without a backup.
    """
    if not backups:
        return None
    if not covered(gaps, backups):
        return gaps[-1].from_wall_s
    known = [each.wall_s for each in samples if each.position <= until]
    return max([*known, backups[-1].ended_wall_s, *([] if before_s is None else [before_s])])


@dataclass(frozen=True, slots=True)
class Span:
    """Every moment from `from_wall_s` to `to_wall_s` can be restored."""

    from_wall_s: float
    to_wall_s: float


def spans(backups: Sequence[Backup], stored: WalReport) -> tuple[Span, ...]:
    """Oldest first.  A gap ends one; the first backup that began after it begins the next."""
    found = []
    begin = Lsn(0)
    for gap in (*stored.gaps, None):
        fits = [each for each in backups if each.start >= begin]
        if gap is not None:
            fits = [each for each in fits if each.stop <= gap.begin]
            begin = gap.end
        end_s = stored.newest_wall_s if gap is None else gap.from_wall_s
        if fits and end_s is not None and end_s >= fits[0].ended_wall_s:
            found.append(Span(fits[0].ended_wall_s, end_s))
    return tuple(found)


def on_timeline(history: History, backups: Sequence[Backup]) -> tuple[Backup, ...]:
    """Those that lead to the present.

    A cluster that has gone back to an earlier moment has backups of what had come after it: these
    lead nowhere.
    """
    return tuple(each for each in backups if history.contains(each.timeline, each.stop))


def fitting(backups: Sequence[Backup], wall_s: float | None) -> Backup | None:
    """The backup that a restore to that moment begins with; None: there is none so old."""
    fits = (each for each in reversed(backups) if wall_s is None or each.ended_wall_s < wall_s)
    return next(fits, None)
