"""The record of a major upgrade, which is part of the cluster's state in etcd.

So each change of phase is a swap of the one key, and excludes any claim of the lead (I4).  The
record stays after the end, until the next upgrade begins.
"""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from flightmode.model.postgres.upgrade_disk_state import UpgradeStage
from flightmode.model.wal.lsn import NOWHERE, Lsn

OLDEST_UPGRADABLE_MAJOR: Final = 15
NEWEST_MAJOR: Final = 19
PATH: Final = "/major-upgrade"
"""POST asks for an upgrade.  GET shows the cluster's major and the last upgrade."""
PREPARES_S: Final = 1800.0
"""The longest time for the checks before the hold."""
STANDBY_STARTS_S: Final = 15.0
"""How long after the swap clients wait for a standby that is on its way.  Then S2 applies."""


class UpgradePhase(StrEnum):
    """How far an upgrade has come, in order."""

    PREPARING = "preparing"
    """Both nodes run their checks.  Clients are served."""
    STOPPING = "stopping"
    """The proxies hold clients, the primary stops, and the standby replays the last WAL."""
    UPGRADING = "upgrading"
    """The standby stops.  The primary runs pg_upgrade, and starts the new version closed."""
    COPYING = "copying"
    """The standby builds its new directory beside the old one."""
    RETURNING = "returning"
    """The upgrade is given up, and the standby is invited to lead with the old version."""
    STARTING = "starting"
    """The point of no return has passed.  Clients wait until the new standby is synchronous."""
    FINISHING = "finishing"
    """Clients are served by the new version.  Extensions and statistics are updated."""
    DONE = "done"
    FAILED = "failed"
    """The cluster keeps the old version, with every commit unless `may_lack_commits`."""


ENDED: Final = (UpgradePhase.DONE, UpgradePhase.FAILED)
SWAPPED: Final = (UpgradePhase.STARTING, UpgradePhase.FINISHING, UpgradePhase.DONE)
"""The phases after the point of no return."""
IN_BETWEEN: Final = (UpgradePhase.UPGRADING, UpgradePhase.COPYING, UpgradePhase.RETURNING)
"""The phases in which only the standby is sure to have the old version's data."""
HOLDING: Final = (UpgradePhase.STOPPING, *IN_BETWEEN, UpgradePhase.STARTING)
"""The phases in which clients wait."""


class UpgradeStepKind(StrEnum):
    """What a node does to its directories.  `postgres/major_upgrade/port.py` describes each step."""

    PREPARE = "check"
    UPGRADE = "pg_upgrade"
    SWITCH = "switch directories"
    CARRY_OVER = "recreate slots"
    BUILD_STANDBY = "build the standby"
    GO_BACK = "undo"
    FINISH = "update extensions and statistics"
    REMOVE_OLD = "remove the old directory"
    CANCEL = "cancel the running step"


@dataclass(frozen=True, slots=True)
class MajorUpgradeRecord:
    """One attempt to move the cluster to another major version.  Times are the leader's."""

    id: str
    """The id of the request."""
    asked_by: str
    phase: UpgradePhase
    term: int
    """The term in which it began.  A change of leader before the swap ends it."""
    primary: str
    standby: str
    old_major: int
    new_major: int
    old_identifier: str
    within_s: float
    """How long clients may be held before the upgrade is given up."""
    began_wall_s: float
    held_wall_s: float | None = None
    """When the hold began."""
    stopped_at: Lsn = NOWHERE
    """The old primary's last checkpoint.  Once it is set, pg_upgrade may have run there."""
    stopped_timeline: int = 0
    """The timeline of that checkpoint.  A directory that is restored later has a higher one."""
    new_identifier: str = ""
    standby_built: bool = False
    """The swap counted on the standby's new directory.  Otherwise the standby needs a copy."""
    swapped_wall_s: float | None = None
    released_wall_s: float | None = None
    """When the new version admitted clients."""
    ended_wall_s: float | None = None
    why: str = ""
    """Why the upgrade was given up, or what went wrong after the swap."""
    may_lack_commits: bool = False
    """A person has ended it, by a forced failover or by a restore."""

    @property
    def failure_outcome_text(self) -> str:
        """What the cluster has after a failure."""
        has = ", but may lack the last commits" if self.may_lack_commits else " with every commit"
        return f"PostgreSQL {self.old_major}{has}"

    @property
    def deadline_wall_s(self) -> float:
        """When the upgrade is given up, unless the swap has happened."""
        if self.held_wall_s is None:
            return self.began_wall_s + PREPARES_S
        return self.held_wall_s + self.within_s

    def after_leader_change(self, reason: str, wall_s: float, *, forced: bool) -> MajorUpgradeRecord:
        """Return the record after a change of leader, which ends an upgrade before its swap."""
        if self.phase in SWAPPED or self.phase in ENDED:
            return self
        failed = replace(self, phase=UpgradePhase.FAILED, why=self.why or reason, ended_wall_s=wall_s)
        return replace(failed, may_lack_commits=forced)

    def major_for_system_id(self, system_identifier: str) -> int | None:
        """Return the major of the data with this identifier, or None if the record doesn't know."""
        known = {self.old_identifier: self.old_major, self.new_identifier: self.new_major}
        return known.get(system_identifier)


@dataclass(frozen=True, slots=True)
class UpgradeReport:
    """What a database node tells the others of its part, in its member record."""

    id: str
    """The upgrade that the node last saw in etcd."""
    stage: UpgradeStage
    error: str | None = None
    """Why its last step of this upgrade failed."""
