"""What the deploy and the guard tell each other.  Pure."""

import json
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Final

STOPPED: Final = "flightmode has stopped the migration: "
"""Begins the guard's last lines of output.  The rest of that line is the cause, and further lines are the remedy."""
REFUSAL: Final = -1
"""Stands in the grant file if no hold can be made."""


@dataclass(frozen=True, slots=True)
class GuardSettings:
    """The guard's argument."""

    proxy_host: str
    proxy_port: int
    budget_s: float
    fallback_option: str
    """The part of PGOPTIONS that is meant for connections which bypass the guard."""
    can_hold: bool
    events_file: str
    grant_file: str


class EventKind(StrEnum):
    """What the guard says."""

    HOLD = "hold"
    RELEASE = "release"
    """The hold is no longer needed."""
    INCOMPATIBLE = "incompatible"
    """An incompatible change has been committed."""
    NEWS = "news"
    CAUTION = "caution"


@dataclass(frozen=True, slots=True)
class MigrationEvent:
    """One line of the events file.  The application's user can write that file, so a line is untrusted."""

    kind: EventKind
    text: str = ""
    number: int = 0
    """Counts the holds."""

    def encode(self) -> str:
        return json.dumps(asdict(self))


def parse_event(line: str) -> MigrationEvent | None:
    """Return None for a line that is no event."""
    try:
        fields = json.loads(line)
        return MigrationEvent(EventKind(fields["kind"]), str(fields["text"])[:1000], int(fields["number"]))
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        return None


def find_stop(output: str) -> tuple[str, str] | None:
    """Return the cause and the remedy, if the guard has stopped the migration that printed this."""
    _, mark, said = output.rpartition(STOPPED)
    cause, _, remedy = said.partition("\n")
    return (cause, remedy) if mark else None
