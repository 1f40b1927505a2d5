"""What a database node reports about damaged pages on its own disk."""

from dataclasses import dataclass
from typing import Final

PAGES_DUTY: Final = "pages"


def page_report_name(node: str) -> str:
    """Return the name under which a node publishes its `PageReport`."""
    return f"{PAGES_DUTY}-{node}"


@dataclass(frozen=True, slots=True)
class DamagedFile:
    """A file of the database that has a page with a wrong checksum."""

    path: str
    """Relative to the data directory, so it is the same on every node."""
    name: str
    """What the file holds, such as `table public.orders of database shop`."""


@dataclass(frozen=True, slots=True)
class PageReport:
    """The result of a node's own checks."""

    node: str
    wall_s: float
    damaged: tuple[DamagedFile, ...] = ()
    sound: tuple[str, ...] = ()
    """The paths that are damaged on another node or in a backup, and sound on this node."""
    backup: str | None = None
    """The label of the damaged backup whose files this node has checked."""
    searched_wall_s: float | None = None
    """The time of the last checksum failure after which this node has checked all of its files."""
    failed_wall_s: float | None = None
    """When PostgreSQL last read a page with a wrong checksum, if no damaged file explains it."""
