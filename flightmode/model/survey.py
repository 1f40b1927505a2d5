"""A node's periodic checks, outside its main loop, of what the next failover will need."""

from dataclasses import dataclass
from typing import Final

SEEN_FOR_S: Final = 60.0
"""What was seen longer ago says nothing of the present."""


@dataclass(frozen=True, slots=True)
class Readiness:
    """What a node has found out about itself.  Part of its record, which is written each second."""

    room: float = 1.0
    """Free part of the disk that etcd and the journal are on, 0..1."""
    missing_libraries: tuple[str, ...] = ()
    """Libraries that its databases use and this machine lacks, each as `library (database)`."""
    settings: tuple[str, ...] = ()
    """`name=digest` of every setting that is to be the same on all nodes; no value is told."""
    connections: int = 0
    """Clients: of a primary all, of a standby those that did something within a minute."""
    connections_max: int = 0
    """How many may come in."""
    clients: tuple[str, ...] = ()
    """The addresses that they come from, sorted."""


@dataclass(frozen=True, slots=True)
class Votes:
    """How the members of etcd are, as one node finds them."""

    seen_s: float
    """When it looked last (own clock)."""
    well: tuple[str, ...] = ()
    """The nodes whose member answers and follows a leader."""
    ailed: tuple[tuple[str, float], ...] = ()
    """The nodes whose member was not well, and when that was last seen (own clock)."""


@dataclass(frozen=True, slots=True)
class Survey:
    """Both, as last seen by one node."""

    readiness: Readiness | None = None
    readiness_s: float = 0.0
    """When that was found out (own clock)."""
    votes: Votes | None = None

    def readiness_at(self, now_s: float) -> Readiness | None:
        """Return the readiness if it was checked recently, or else None."""
        return self.readiness if now_s - self.readiness_s <= SEEN_FOR_S else None


NOT_SURVEYED: Final = Survey()
