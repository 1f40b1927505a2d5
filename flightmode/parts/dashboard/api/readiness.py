"""GO or NO-GO for the next day, by the checks of `flightmode preflight`.  Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

from pydantic import BaseModel

from flightmode.api.routes.alerts import Alerts, ReadingsAnswer
from flightmode.api.routes.backups import Backups
from flightmode.api.routes.limits import LimitsAnswer
from flightmode.api.routes.status import ClusterStatus
from flightmode.model.plural import counted
from flightmode.model.status import Status
from flightmode.parts.dashboard.api.headline import Tone
from flightmode.preflight.flight import Check, FlightFacts, checks
from flightmode.preflight.flight_facts import Answers
from flightmode.store import codec
from flightmode.store.limit_reports import reports_in


@dataclass(frozen=True, slots=True)
class Measured:
    """The inputs of the checks that change slowly."""

    readings: ReadingsAnswer
    limits: LimitsAnswer
    history: Sequence[dict[str, Any]]


@dataclass(frozen=True, slots=True)
class Readiness:
    tone: Tone
    word: str
    summary: str
    checks: tuple[Check, ...] = ()
    """Those that must be fixed come first, then the pending ones."""
    unchecked: tuple[str, ...] = ()
    """What only the command can check."""


def answers_of(
    status: ClusterStatus, alerts: Alerts | None, backups: Backups | None, measured: Measured | None
) -> Answers:
    """Return the answers as the command gets them.  What is None becomes a NO-GO."""
    return Answers(
        codec.from_data(Status, _data(status)),
        _data(alerts),
        _data(backups),
        _data(measured.readings if measured else None),
        measured.history if measured else None,
        reports_in(_data(measured.limits if measured else None)),
    )


def readiness_of(facts: FlightFacts) -> Readiness:
    """Run the checks, and name those that a node can't run."""
    found = tuple(sorted(checks(facts), key=lambda each: (each.go, each.pending)))
    unchecked = (
        "the certificates of the application's machines",
        "when the tokens of alert services expire",
        "whether the buttons in alerts work",
        *(("a test record in DNS",) if facts.entry else ()),
    )
    to_fix = sum(each.must_be_fixed for each in found)
    pending = sum(each.pending for each in found)
    if to_fix:
        return Readiness(Tone.RED, "NO-GO", f"{counted(to_fix, 'thing')} to fix", found, unchecked)
    if pending:
        summary = f"for now: {pending} not known yet"
        return Readiness(Tone.YELLOW, "NO-GO", summary, found, unchecked)
    summary = f"{len(found)} pass, {len(unchecked)} not checked"
    return Readiness(Tone.GREEN, "GO", summary, found, unchecked)


def _data(answer: BaseModel | None) -> Any:
    return None if answer is None else answer.model_dump(mode="json")
