"""On which days of the week the owner could have flown, and why not on the others.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import date
from typing import Final

from flightmode.model.plural import counted
from flightmode.preflight.flight import Check

DAYS: Final = 7
_KEPT: Final = DAYS + 1
"""Seven complete days, and today."""
_SHOWN: Final = 3


@dataclass(frozen=True, slots=True)
class Reason:
    """A check that said NO-GO."""

    name: str
    evidence: str
    """Its latest evidence."""
    looks: int


@dataclass(frozen=True, slots=True)
class Day:
    """One day, by the owner's clock."""

    date: str
    looks: int = 0
    go: int = 0
    """How many of these said GO."""
    reasons: tuple[Reason, ...] = ()

    @property
    def flyable(self) -> bool:
        """Whether most checks said GO.  A short reboot would not have prevented a journey."""
        return 2 * self.go > self.looks


@dataclass(frozen=True, slots=True)
class Week:
    """The last days, oldest first: one record in etcd."""

    days: tuple[Day, ...] = ()


def with_look(week: Week, today: str, checks: Sequence[Check]) -> Week:
    """Add one run of the checks to the week."""
    before = week.days[-1] if week.days and week.days[-1].date == today else Day(today)
    wrong = {each.name: each.evidence for each in checks if not each.go}
    counted = {each.name: each.looks for each in before.reasons}
    kept = [each for each in before.reasons if each.name not in wrong]
    new = [Reason(name, text, counted.get(name, 0) + 1) for name, text in wrong.items()]
    reasons = sorted((*kept, *new), key=lambda each: -each.looks)
    now = replace(
        before, looks=before.looks + 1, go=before.go + (not wrong), reasons=tuple(reasons)
    )
    return Week((*(each for each in week.days if each.date != today), now)[-_KEPT:])


def told(week: Week, today: str) -> tuple[str, str] | None:
    """Return the title and text of a report on the last complete days,
    or None if there are none."""
    days = [each for each in week.days if each.date < today][-DAYS:]
    if not days:
        return None
    good = sum(each.flyable for each in days)
    lines = [_line(each) for each in days if not each.flyable]
    text = "\n".join(lines) or "Nothing stood in the way."
    return f"you could have flown on {good} of {counted(len(days), 'day')}", text


def _line(day: Day) -> str:
    reasons = "; ".join(f"{each.name}: {each.evidence}" for each in day.reasons[:_SHOWN])
    return f"Not on {date.fromisoformat(day.date):%A, %d %B}: {reasons}."
