"""What a node's disk shows of a major upgrade, and what prevents one."""

from dataclasses import dataclass
from enum import StrEnum


class UpgradeStage(StrEnum):
    """How far this node's directories have come.  Each stage survives a power cut."""

    NONE = "none"
    """No upgrade has begun here, or nothing is left of it."""
    PREPARED = "prepared"
    """The checks have passed.  The data directory is untouched."""
    BUILDING = "building"
    """The new directory is incomplete.  A primary never starts its old one again."""
    BUILT = "built"
    """The new directory is complete and flushed.  The old one is still the data directory."""
    SWITCHED = "switched"
    """The new directory is the data directory.  The old one lies beside it."""
    FINISHED = "finished"
    """The work after the upgrade is done.  Only the old directory is left to remove."""


@dataclass(frozen=True, slots=True)
class UpgradeDiskState:
    """The state of this node's directories."""

    stage: UpgradeStage = UpgradeStage.NONE
    old_major: int = 0
    new_major: int = 0
    old_identifier: str = ""
    new_identifier: str = ""
    """The new system identifier.  It is known from BUILT on."""
    warnings: tuple[str, ...] = ()
    """What `finish` could not do, such as the update of an extension."""


@dataclass(frozen=True, slots=True)
class UpgradeObstacle:
    """One reason why the upgrade can't begin."""

    name: str
    """A stable word for scripts, such as `tablespace`."""
    problem: str
    remedy: str
    """What to do about it; a command, if there is one."""


@dataclass(frozen=True, slots=True)
class UpgradeWarning:
    """What a rehearsal tells the owner."""

    text: str
    is_left: bool = False
    """Whether queries may get other answers.  The upgrade then exits 3."""
