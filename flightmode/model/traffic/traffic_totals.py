"""What one process of a proxy or a web entry has counted since its start, for the nodes' records.

The counts only grow.  So a lost report loses nothing, and a report that two nodes hear counts once.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ProxyPause:
    """A time in which a proxy held clients, because it had no primary."""

    began_s: float
    """The `running_s` at which the first client began to wait."""
    lasted_s: float
    clients: int = 0


@dataclass(frozen=True, slots=True)
class TrafficTotals:
    """The counts of one process."""

    process: str = ""
    running_s: float = 0.0
    """The time since it began to count."""
    succeeded: int = 0
    failed: int = 0
    latency: tuple[int, ...] = ()
    """The transactions in each bucket of `record.LATENCY_BOUNDS_S`."""
    errors: tuple[tuple[str, int], ...] = ()
    """`failed` by SQLSTATE, for the first few dozen that occurred."""
    pauses: tuple[ProxyPause, ...] = ()
    """The last few that have ended."""
