"""A peer lease: a promotable standby's promise to the leader, given while etcd is silent (S6)."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class PeerLease:
    """A standby's promise to this leader not to claim for a given time."""

    by: str
    term: int
    sent_s: float
    """When this leader *asked*, by its own clock: the promise began no earlier (I8)."""
    for_s: float
