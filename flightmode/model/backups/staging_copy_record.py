"""The record that is stored next to a staging copy of the database."""

from dataclasses import dataclass
from typing import Final

STAGING_USER: Final = "flightmode-staging"
"""The default system user of a copy."""
SOCKET: Final = "/run/flightmode-staging.sock"
"""Where systemd starts a process as that user for the steward."""
RUN: Final = b"run\n"
EMPTY: Final = b"empty\n"
"""The steward's orders to that process."""
HOME: Final = "copy"
"""The subdirectory that belongs to the copy's user.  The one above stays with the steward."""
SETTINGS: Final = "proxy.json"
"""The file in it with the settings of the copy's proxy."""


@dataclass(frozen=True, slots=True)
class StagingCopyRecord:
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
    """Whether version 0.1.0 has counted this restore as a rehearsal.  No longer set."""
    user: str = ""
    """The copy's system user.  Empty: version 0.1.0 made it, and it is not safe to start."""
