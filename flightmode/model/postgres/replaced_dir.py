"""What a node reports about a data directory that a newer copy has replaced."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class ReplacedDir:
    """A data directory that a newer copy has replaced."""

    path: str
    # The space that its deletion frees.
    size_bytes: int | None = None
    """null: it is not measured yet."""
    expires_wall_s: float | None = None
    """When it will be deleted; null: it may have commits of its own."""
