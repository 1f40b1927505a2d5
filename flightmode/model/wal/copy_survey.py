"""What a node has found on the witness and in the storages."""

from dataclasses import dataclass
from typing import Final

from flightmode.model.wal.longest_history import Copy, SilentCopy

THIS_NODE: Final = "this node"
WITNESS_COPY: Final = "the witness"


@dataclass(frozen=True, slots=True)
class CopySurvey:
    """One look at the copies that are no database nodes."""

    copies: tuple[Copy | SilentCopy, ...] = ()
    """The witness first, because its WAL is already fetched."""
    witness_damage: str | None = None
    """Why the witness has given less than it has."""
    rebuild_bytes: int = 0
    """A rebuild is quicker if it saves the replay of more WAL than this.  0: it never is."""
    live_machines: tuple[str, ...] = ()
    """The nodes whose etcd member has answered."""
