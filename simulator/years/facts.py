"""What a run leaves for the checkers: what was true, and what the owner was told."""

import math
from dataclasses import dataclass, field

from simulator.years.plan import BEGIN_S, DAY_S, Need, YearsPlan


@dataclass(slots=True)
class NeedOutage:
    """A time without a need."""

    need: Need
    began_s: float
    known_s: float
    """Since when it could be foreseen."""
    caused_s: float | None
    """Since when it has needed a person.  None: nothing outside Flightmode was wrong."""
    needed_s: float
    """When it last needed a person before it began, or 0."""
    ended_s: float = math.inf


@dataclass(frozen=True, slots=True)
class PhoneMessage:
    """A message about an open alert."""

    wall_s: float
    alert: str
    needs: tuple[Need, ...]
    """What its page of the runbook makes the owner look at."""
    rings: bool
    text: str
    has_cause: bool = False
    is_nearly_gone: bool = False


@dataclass(frozen=True, slots=True)
class Boarding:
    """The answers of `status` and `preflight` at one moment."""

    wall_s: float
    until_s: float
    is_healthy: bool
    concerns: tuple[str, ...]
    no_gos: tuple[str, ...]
    oldest_backup_s: float


@dataclass(slots=True)
class YearsHistory:
    """Each list is in the order of time."""

    plan: YearsPlan
    outages: list[NeedOutage] = field(default_factory=list)
    messages: list[PhoneMessage] = field(default_factory=list)
    boardings: list[Boarding] = field(default_factory=list)


def format_day(wall_s: float) -> str:
    return f"day {(wall_s - BEGIN_S) / DAY_S:.2f}"
