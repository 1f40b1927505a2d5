"""What a node reports about a data directory that a newer copy has replaced."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ReplacedDir:
    """One directory beside the live data."""

    path: str
    size_bytes: int | None = None
    """The space that its deletion frees.  None: it is not measured yet."""
    expires_wall_s: float | None = None
    """When it will be deleted.  None: other nodes are not proven to have all its commits."""
