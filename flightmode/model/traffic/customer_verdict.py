"""The verdict on the customers, and what the stewards observe for it."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

SITES_PATH: Final = "/sites"
CAUSES_PATH: Final = "/causes"


class CustomerVerdict(StrEnum):
    """What customers get now.  Every screen and every alert uses this one answer."""

    SERVED = "served"
    UNKNOWN = "unknown"
    """Nothing shows that they are hurt, but a measurement is missing."""
    MAINTENANCE = "maintenance"
    """They get the web entry's maintenance page, because a person has just asked for that."""
    HURT = "hurt"
    """Some requests fail or hang."""
    STOPPED = "stopped"
    """Nobody can save anything."""

    @property
    def hurts_customers(self) -> bool:
        return self in (CustomerVerdict.HURT, CustomerVerdict.STOPPED)

    @classmethod
    def parse(cls, said: object) -> CustomerVerdict:
        """Read a node's `customers`.  A newer release may have other verdicts."""
        return next((each for each in cls if each == said), cls.UNKNOWN)


@dataclass(frozen=True, slots=True)
class WebsiteCheck:
    """One node's latest request to one of the user's own websites."""

    name: str
    failing_s: float | None = None
    """How long most of its requests have failed; None: most succeed."""
    evidence: str = ""
    """The answer, like "HTTP 500"."""


@dataclass(frozen=True, slots=True)
class WebsiteChecks:
    """What one node sees of the user's own websites.  It counts for 45 seconds."""

    looks: tuple[WebsiteCheck, ...] = ()


@dataclass(frozen=True, slots=True)
class HarmCause:
    """Something in PostgreSQL that may explain why customers are hurt."""

    what: str
    """A sentence without a full stop, like "8 sessions wait behind ALTER TABLE orders …"."""
    remedy: str = ""
    """The command to type."""
    sqlstate: str = ""
    """The error that it explains.  Empty if it explains waits."""
    heavy_statement: str = ""
    """A sentence for the record that quotes the slow or leaked statement, with its values masked."""


@dataclass(frozen=True, slots=True)
class HarmCauses:
    """What the leader's steward sees in PostgreSQL.  It counts for 15 seconds.

    It never makes a verdict alone.  It explains one, and tells stalled clients from long reports.
    """

    lock_waiters: int = 0
    """How many sessions have waited over 5 seconds for a lock, not counting advisory locks."""
    found: tuple[HarmCause, ...] = ()
    """The most likely cause first."""

    def likeliest_cause(self, sqlstate: str) -> HarmCause | None:
        """Return the most likely cause of that error, or of waits if `sqlstate` is empty."""
        return next((each for each in self.found if each.sqlstate == sqlstate), None)
