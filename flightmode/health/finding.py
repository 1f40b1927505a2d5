"""Builds findings."""

from typing import Any

from flightmode.errors import FlightmodeError
from flightmode.model.monitoring.finding import Finding, Level

__all__ = ["Finding", "Level", "advise", "alarm", "confirm", "doubt", "wait_for", "warn"]


def warn(kind: type[FlightmodeError], what: str, **fields: Any) -> Finding:
    """Return a warning with the code and the hint of `kind`.  `fields` may also set another level or remedy."""
    return Finding(kind.code, what=what, **{"remedy": kind.hint, **fields})


def alarm(what: str, remedy: str) -> Finding:
    return Finding("", Level.ALARM, what, remedy)


def advise(what: str, remedy: str = "") -> Finding:
    return Finding("", Level.NOTE, what, remedy)


def doubt(what: str, remedy: str, silent_machine: str | None = None) -> Finding:
    return Finding("", Level.DOUBT, what, remedy, silent_machine=silent_machine)


def wait_for(what: str, known_by_wall_s: float | None, remedy: str = "") -> Finding:
    return Finding("", Level.DOUBT, what, remedy, pending=True, known_by_wall_s=known_by_wall_s)


def confirm(what: str) -> Finding:
    return Finding("", Level.OK, what, remedy="")
