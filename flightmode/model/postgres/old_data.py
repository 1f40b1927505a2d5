"""What becomes of the data directory that a clone replaces (I10)."""

from collections.abc import Callable
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.model.postgres.postgres_state import DataDirectory
from flightmode.model.wal.longest_history import Copy
from flightmode.model.wal.lsn import Lsn

AHEAD_SUFFIX: Final = "-ahead"
"""Ends the name of a kept directory with commits that the cluster lacks.  The alarm lasts while it exists."""
_SPARE: Final = 0.05
RESTORE_LEAST_FREE: Final = 0.03
"""A restore leaves this fraction of the disk free.  Below 0.02, a primary hands over (`disk_floor`)."""
DISK_ALARM_FREE: Final = 0.1
"""Less free space than this fraction wakes people."""
REHEARSAL_LEAST_FREE: Final = DISK_ALARM_FREE + 0.02
"""A rehearsal runs at any hour, so its copy must not cause that alarm."""


def restore_room_bytes(data_bytes: int, spared_bytes: float) -> int:
    """Return the free space without which no restore or rehearsal begins.

    Beside the copy, it has room for the WAL, and at least `spared_bytes`.
    """
    return int(max(data_bytes * 1.2, data_bytes + spared_bytes))


def has_room_for_copy(data_bytes: int, free_bytes: int, disk_bytes: int) -> bool:
    """Whether a second copy fits.  It also brings WAL, and a node with a full disk can't take over."""
    return data_bytes + _SPARE * disk_bytes <= free_bytes


class OldDataFate(StrEnum):
    OUTDATED = "outdated"
    """The leader has each acknowledged commit of it.  It is deleted later, or at once if the clone needs its room."""
    KEPT = "kept"
    """That is not proven, or a person has given its commits up."""
    AHEAD = "ahead"
    """It is kept, and nobody has given its commits up."""


OldDataJudge = Callable[[DataDirectory, Copy | None, Lsn], OldDataFate]
"""Takes the directory, its WAL if that can be read, and the leader's position now."""


@dataclass(frozen=True, slots=True)
class CloneSource:
    """Where the leader was when a clone judged the data that it replaces."""

    system_identifier: str
    timeline: int
    end: Lsn
    wall_s: float


def build_ahead_suffix(timeline: int) -> str:
    """Return the end of the name of a directory that was ahead on this timeline."""
    return f"-t{timeline}{AHEAD_SUFFIX}"


def parse_ahead_timeline(name: str) -> int | None:
    """Return the timeline that `build_ahead_suffix` has put into a name."""
    digits = name.removesuffix(AHEAD_SUFFIX).rpartition("-t")[2]
    return int(digits) if digits.isdecimal() else None
