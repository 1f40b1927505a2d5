"""A node's report that the disk of its WAL is slow."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class SlowDisk:
    """A disk on which nearly all recent test writes were slow."""

    directory: str
    """Where the test writes were made."""
    device: str | None
    """Like `/dev/sda1`.  None: the file system is not on one block device."""
    write_s: float
    """The median time of those that were slow."""
