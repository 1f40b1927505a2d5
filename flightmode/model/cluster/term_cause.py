"""Why a term began, as data.  A term's `reason` says the same to a person."""

from dataclasses import dataclass
from enum import StrEnum


class TermKind(StrEnum):
    """The ways in which a term begins."""

    BOOTSTRAP = "bootstrap"
    SWITCHOVER = "switchover"
    """A person has asked for it."""
    FULL_DISK = "full-disk"
    """The leader has asked for a switchover itself."""
    HANDOVER = "handover"
    """The leader had no PostgreSQL."""
    LEASE_EXPIRED = "lease-expired"
    HOST_LOST = "host-lost"
    HOST_LOST_LATE = "host-lost-late"
    """An earlier stall of a host has delayed the failover."""
    UPGRADE_GIVEN_UP = "upgrade-given-up"
    FORCED = "forced"
    LONGEST_HISTORY = "longest-history"
    """A leader gave the term away at its start (S15).  It is never handed back."""
    RETURNED = "returned"
    """The lead went back, because the last term's leader never served."""
    RESTORED = "restored"
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class TermCause:
    """Why one term began."""

    term: int
    """It holds for this term only, also if a swap carries it into the next."""
    kind: str
    """A `TermKind`.  A newer node may write others, and the state must stay readable."""
    silent_s: float | None = None
    """How long the old leader had been silent, if that was why."""

    @property
    def is_planned(self) -> bool:
        """Whether a person has asked for a switchover."""
        return self.kind == TermKind.SWITCHOVER
