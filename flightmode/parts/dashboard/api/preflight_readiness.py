"""GO or NO-GO for the next day, by the checks of `flightmode preflight`.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel

from flightmode.api.routes.alerts import Alerts
from flightmode.api.routes.backups import Backups
from flightmode.health.preflight import FlightCheck, FlightFacts, run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers
from flightmode.health.reported_facts import ReportedReadings
from flightmode.model.monitoring.resource_limits import LimitsAnswer
from flightmode.model.monitoring.status import Status
from flightmode.model.text.plural import format_count
from flightmode.parts.dashboard.api.headline import DashboardTone


@dataclass(frozen=True, slots=True)
class ReadinessInputs:
    """The inputs of the checks that change slowly."""

    readings: ReportedReadings
    limits: LimitsAnswer
    history: Sequence[dict[str, Any]]


@dataclass(frozen=True, slots=True)
class ReadinessSummary:
    tone: DashboardTone
    word: str
    summary: str
    checks: tuple[FlightCheck, ...] = ()
    """Those that must be fixed come first, then the pending ones."""
    unchecked: tuple[str, ...] = ()
    """What only the command can check."""


def build_preflight_answers(
    status: Status, alerts: Alerts | None, backups: Backups | None, measured: ReadinessInputs | None
) -> FlightApiAnswers:
    """Return the answers as the command gets them.  What is None becomes a NO-GO."""
    return FlightApiAnswers(
        status,
        _dump_model(alerts),
        _dump_model(backups),
        measured.readings if measured else None,
        measured.history if measured else None,
        measured.limits.reports if measured else None,
    )


def run_readiness_checks(facts: FlightFacts, *, has_entry: bool = False) -> ReadinessSummary:
    """Run the checks, and name those that a node can't run."""
    shown = (each for each in run_flight_checks(facts) if not each.part_of)
    found = tuple(sorted(shown, key=lambda each: (each.go, each.pending)))
    unchecked = (
        "the certificates of the application's machines",
        "when the tokens of alert services expire",
        "whether the buttons in alerts work",
        *(("a test record in DNS",) if has_entry else ()),
    )
    to_fix = sum(each.must_be_fixed for each in found)
    pending = sum(each.pending for each in found)
    if to_fix:
        return ReadinessSummary(DashboardTone.RED, "NO-GO", f"{format_count(to_fix, 'thing')} to fix", found, unchecked)
    if pending:
        summary = f"for now: {pending} not known yet"
        return ReadinessSummary(DashboardTone.YELLOW, "NO-GO", summary, found, unchecked)
    summary = f"{len(found)} pass, {len(unchecked)} not checked"
    return ReadinessSummary(DashboardTone.GREEN, "GO", summary, found, unchecked)


def _dump_model(answer: BaseModel | None) -> Any:
    return None if answer is None else answer.model_dump(mode="json")
