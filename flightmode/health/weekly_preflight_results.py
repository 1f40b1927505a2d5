"""On which days of the week the owner could have flown, and why not on the others.  Pure."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from datetime import date
from typing import Final

from flightmode.health.preflight import FlightCheck
from flightmode.model.text.plural import format_count

DAYS: Final = 7
_KEPT: Final = DAYS + 1
"""Seven complete days, and today."""
_SHOWN: Final = 3
_DRILLS: Final = 30


@dataclass(frozen=True, slots=True)
class NoGoReason:
    """A check that said NO-GO."""

    name: str
    evidence: str
    """Its latest evidence."""
    looks: int


@dataclass(frozen=True, slots=True)
class DayReadiness:
    """One day, by the owner's clock."""

    date: str
    looks: int = 0
    go: int = 0
    """How many of these said GO."""
    reasons: tuple[NoGoReason, ...] = ()

    @property
    def is_flyable(self) -> bool:
        """Whether most checks said GO.  A short reboot would not have prevented a journey."""
        return 2 * self.go > self.looks


@dataclass(frozen=True, slots=True)
class WeeklyDrillEntry:
    """A drill that has ended, and its day by the owner's clock."""

    date: str
    text: str


@dataclass(frozen=True, slots=True)
class WeekReadiness:
    """The last days, oldest first: one record in etcd."""

    days: tuple[DayReadiness, ...] = ()
    drills: tuple[WeeklyDrillEntry, ...] = ()


def add_check_results(week: WeekReadiness, today: str, checks: Sequence[FlightCheck]) -> WeekReadiness:
    """Add one run of the checks to the week."""
    before = week.days[-1] if week.days and week.days[-1].date == today else DayReadiness(today)
    wrong = {each.name: each.evidence for each in checks if not each.go}
    counted = {each.name: each.looks for each in before.reasons}
    kept = [each for each in before.reasons if each.name not in wrong]
    new = [NoGoReason(name, text, counted.get(name, 0) + 1) for name, text in wrong.items()]
    reasons = sorted((*kept, *new), key=lambda each: -each.looks)
    now = replace(before, looks=before.looks + 1, go=before.go + (not wrong), reasons=tuple(reasons))
    days = (*(each for each in week.days if each.date != today), now)
    return replace(week, days=days[-_KEPT:])


def add_drill_results(
    week: WeekReadiness, results: Sequence[tuple[float, str]], date_of: Callable[[float], str]
) -> WeekReadiness:
    """Note the drills of the week's days.  `results` has the time and the words of each, oldest first."""
    first = week.days[0].date if week.days else ""
    found = (WeeklyDrillEntry(date_of(wall_s), text) for wall_s, text in results)
    return replace(week, drills=tuple(each for each in found if each.date >= first)[-_DRILLS:])


def format_weekly_report(week: WeekReadiness, today: str) -> tuple[str, str] | None:
    """Return the title and text of a report on the last complete days,
    or None if there are none."""
    days = [each for each in week.days if each.date < today][-DAYS:]
    if not days:
        return None
    good = sum(each.is_flyable for each in days)
    lines = [_describe_no_go_day(each) for each in days if not each.is_flyable]
    text = "\n".join(lines) or "Nothing stood in the way."
    for each in week.drills:
        if days[0].date <= each.date < today:
            text += f"\nDrill on {date.fromisoformat(each.date):%A}: {each.text}."
    return f"you could have flown on {good} of {format_count(len(days), 'day')}", text


def _describe_no_go_day(day: DayReadiness) -> str:
    reasons = "; ".join(f"{each.name}: {each.evidence}" for each in day.reasons[:_SHOWN])
    return f"Not on {date.fromisoformat(day.date):%A, %d %B}: {reasons}."
