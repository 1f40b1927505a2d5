"""The record that is stored next to a staging copy of the database."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Staged:
    """What the steward of that machine goes by, also after a reboot."""

    until_wall_s: float
    """It is deleted then."""
    made_wall_s: float
    port: int
    moment_wall_s: float | None = None
    """What was restored; None: the newest moment."""
    database_bytes: int = 0
    took_s: float = 0.0
    open: bool = False
    """Its data are scrubbed, and people may connect.  Until then it is of no use to anybody."""
    proxy_port: int = 0
    """Where its proxy listens; 0: it has none, for an older version made it."""
    counted: bool = False
    """The cluster knows that these backups were restored."""
