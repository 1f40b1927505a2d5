"""What an optional part adds to the findings and to the GO/NO-GO checks.  Pure: callers pass it in."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, ClassVar

from flightmode.health.finding import Finding

if TYPE_CHECKING:
    from flightmode.health.facts import HealthFacts
    from flightmode.health.preflight import FlightCheck, FlightFacts

HealthCheck = Callable[["HealthFacts"], Iterable[Finding]]
"""It yields a finding for each thing that is missing."""


class CheckStage(Enum):
    """A place for a part's checks.  `collect_findings.py` has the order."""

    SERVICE = auto()
    """Whether customers get through at all."""
    REQUESTS = auto()
    """What their requests get."""
    BACKGROUND = auto()
    """Work that no customer waits for."""
    RESERVES = auto()
    """What the next failure would need."""
    ADVICE = auto()


@dataclass(frozen=True, slots=True)
class HealthHooks:
    """A part's share of the findings."""

    PLACE: ClassVar[str] = "health"

    checks: Mapping[CheckStage, Sequence[HealthCheck]] = field(default_factory=dict)
    revise_findings: Callable[["HealthFacts", Iterable[Finding]], Iterable[Finding]] = lambda _, found: found
    """Drop or soften the findings about which this part knows better."""


@dataclass(frozen=True, slots=True)
class PartReadiness:
    """A part's share of one run of the GO/NO-GO checks, made from what it has just asked the nodes."""

    check_service: Callable[["FlightFacts"], Iterable["FlightCheck"]] = lambda _: ()
    """Return the lines about what serves customers.  They come before those about outside services."""
    check_practice: Callable[["FlightFacts"], Iterable["FlightCheck"]] = lambda _: ()
    """Return the lines about what was tried out.  They come last."""
    caused_failover: Callable[[str | None, int, float], bool] = lambda *_: False
    """Whether this part made that leader lose the lead, and so began that term at that time."""
    is_disturbing: Callable[[float], bool] = lambda _: False
    """Whether it causes planned trouble at that time.  The checks then say nothing about the day."""
    events: Sequence[tuple[float, str]] | None = None
    """The time and the words of each event for the weekly report, oldest first.  None: it can't tell."""
