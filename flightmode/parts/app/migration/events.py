"""What the deploy and the guard tell each other.  Pure."""

import json
from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Final

STOPPED: Final = "flightmode has stopped the migration: "
"""Begins the guard's last lines of output.  The rest of that line is the cause, and further lines are the remedy."""
ABANDONED: Final = "its guard has lost the connection to the database, as in a failover or switchover"
"""The cause of a stop for which the migration is not to blame."""
UNREPEATABLE: Final = "an interrupted run of it may already have committed"
"""Begins the cause if it is not repeated."""
DEPLOY_AGAIN: Final = "Check `flightmode status`, and deploy again."
CHECK_FIRST: Final = "Unless the migration is one transaction, check what it has changed. Then deploy again."
REFUSAL: Final = -1
"""The content of the grant file if requests can't be held."""
SMALLEST_POOL: Final = 4
"""The guard pins one server connection, and one for each of the tool's, which may be two.  Customers need another."""


@dataclass(frozen=True, slots=True)
class GuardSettings:
    """The guard's settings, which it gets as JSON on its command line."""

    proxy_host: str
    proxy_port: int
    budget_s: float
    """`app.lock_timeout_s`."""
    fallback_option: str
    """The part of PGOPTIONS that is meant for connections which bypass the guard."""
    can_hold: bool
    events_file: str
    grant_file: str
    is_paused: bool = False
    """Whether the user has declared a pause.  Then no customer can wait for a lock."""
    is_repeat: bool = False
    """Whether an earlier run of this deploy's migration has begun, and may not have finished."""
    pool_size: int = SMALLEST_POOL
    """The server connections that each of the proxy's shards allows the application's database and user."""


class MigrationStopped(Exception):
    """The transaction must be rolled back, and not retried."""

    def __init__(self, cause: str, remedy: str) -> None:
        super().__init__(cause)
        self.cause = cause
        self.remedy = remedy


class EventKind(StrEnum):
    """What the guard tells the deploy.  NEWS is a line of progress, and CAUTION a warning."""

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
    """The serial number of the latest request for a hold."""

    def encode(self) -> str:
        return json.dumps(asdict(self))


def parse_event(line: str) -> MigrationEvent | None:
    """Return None for a line that is not a valid event."""
    try:
        fields = json.loads(line)
        return MigrationEvent(EventKind(fields["kind"]), str(fields["text"])[:1000], int(fields["number"]))
    except ValueError, LookupError, TypeError, OverflowError, RecursionError:
        return None


def format_stop(cause: str, *advice: str) -> str:
    """Return the last lines of output of a migration that was stopped."""
    return "\n".join((f"\n{STOPPED}{cause}", *advice, ""))


def find_stop(output: str) -> tuple[str, str] | None:
    """Return the cause and the remedy, if the guard has stopped the migration that printed this."""
    _, mark, message = output.rpartition(STOPPED)
    cause, _, remedy = message.partition("\n")
    return (cause, remedy) if mark else None
