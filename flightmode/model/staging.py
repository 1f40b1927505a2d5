"""The record that is stored next to a staging copy of the database."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Staged:
    """A staging copy's settings and state. The local steward reads them, also after a reboot."""

    until_wall_s: float
    """When the copy is deleted."""
    made_wall_s: float
    port: int
    moment_wall_s: float | None = None
    """The point in time that was restored; None: the latest."""
    database_bytes: int = 0
    took_s: float = 0.0
    open: bool = False
    """Whether the data is scrubbed, so that people may connect. Until then the copy is unusable."""
    proxy_port: int = 0
    """The port of the copy's proxy; 0: an older version made the copy, without a proxy."""
    counted: bool = False
    """Whether this restore has been counted as a rehearsal of the backups."""
