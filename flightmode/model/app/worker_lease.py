"""The lease of a worker that runs once: its row in PostgreSQL, and what a machine knows of it."""

from dataclasses import dataclass
from typing import Final

ROUND_S: Final = 5.0
"""How often a machine renews its lease, or looks at another's."""
LEASE_S: Final = 40.0
"""How long a worker may run after a renewal was sent.  A failover of the database is shorter."""
WATCHDOG_S: Final = 15
"""systemd kills a worker whose guard is silent for this long.  A guard without a lease is."""
STOP_S: Final = 10
"""The most time between SIGTERM and SIGKILL, whatever `app.stop_s` says."""
GONE_S: Final = 2 * WATCHDOG_S + 2 * STOP_S
"""The worker is gone this long after its lease.  At worst, its guard stalls twice, and then a
restart begins, which has two phases and no watchdog."""
TAKE_OVER_S: Final = LEASE_S + GONE_S + 10.0
"""How long a row must stay the same before another machine takes it.  The margin is for clocks
that run at different speeds."""


@dataclass(frozen=True, slots=True)
class LeaseRow:
    """One reading of a worker's row.  Without a row, the last three fields are empty."""

    server: str
    """Differs for each start of each PostgreSQL."""
    token: str = ""
    machine: str = ""
    renewals: int = 0


@dataclass(frozen=True, slots=True)
class LeaseMemory:
    """What one machine remembers, also across a restart of its proxy.  A boot empties it."""

    answered_s: float
    """When the database last answered, or when the asking began."""
    token: str = ""
    token_ends_s: float = 0.0
    """After this time the token is never renewed."""
    permission_ends_s: float = 0.0
    """Until this time the worker may run here."""
    row: LeaseRow | None = None
    row_since_s: float = 0.0
    """When this machine first saw `row` as it is."""
    was_renewed: bool = False
    """Whether the row has changed under this machine's eyes, so that its holder was alive."""
