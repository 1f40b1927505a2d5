"""Chooses which of the two storages a restore reads, and what it must say about that (B1)."""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from enum import StrEnum

from flightmode.backup.restore_plan import find_stored_end, plan_restore
from flightmode.backup.timeline_lineage import branch_at_time, keeps_commits, replace_live_branch
from flightmode.errors import ArchiveError, MomentUnreachable
from flightmode.model.backup_archive import BackupCatalog, Lineage
from flightmode.model.lsn import NOWHERE, Lsn


class StorageRole(StrEnum):
    """[backup] or [backup.second]."""

    FIRST = "first"
    SECOND = "second"

    @property
    def other(self) -> "StorageRole":
        return StorageRole.SECOND if self is StorageRole.FIRST else StorageRole.FIRST


StorageLooks = Mapping[StorageRole, BackupCatalog | ArchiveError]
"""What each storage holds, or why that is unknown."""


@dataclass(frozen=True, slots=True)
class StorageChoice:
    """The storages that a restore tries, and why it passes over the others."""

    order: tuple[StorageRole, ...]
    """The best first.  Empty if neither can serve."""
    obstacles: Mapping[StorageRole, ArchiveError]
    maybe_stale: frozenset[StorageRole]
    """Those whose newest moment may be older than the other's is, or was."""
    highest: int
    """The highest timeline that either knows."""


def choose_storage(looks: StorageLooks, wall_s: float | None, before: Lsn | None = None) -> StorageChoice:
    """Prefer the first storage, unless it can't serve that moment, or is behind the second."""
    first, second = StorageRole
    read = {role: each for role, each in looks.items() if isinstance(each, BackupCatalog)}
    found = {role: _find_obstacle(looks[role], wall_s, before) for role in StorageRole}
    obstacles = {role: each for role, each in found.items() if each is not None}
    order = [role for role in StorageRole if role not in obstacles]
    reach = {role: _measure_reach(each) for role, each in read.items()}
    if len(order) > 1 and read[first].contents.system_identifier != read[second].contents.system_identifier:
        obstacles[second] = ArchiveError("it has the backups of another cluster with this name")
        order = [first]
    elif len(order) > 1 and reach[second] > reach[first] and not _has_moment(read[first], wall_s):
        order = [second, first]
    for role in tuple(order):
        is_behind = role.other in reach and reach[role] < reach[role.other] and _is_one_cluster(read)
        if is_behind and not _follows_same_branch(read[role], read[role.other], wall_s):
            obstacles[role] = MomentUnreachable("it has missed a restore in place or a forced failover")
            order.remove(role)
    stale = {role for role in order if role.other not in reach or reach[role] < reach[role.other]}
    # A first storage that was wiped may have had more.  A second one begins empty.
    stale |= {second} if first in obstacles else set()
    highest = max((each.lineage.highest for each in read.values()), default=1)
    return StorageChoice(tuple(order), obstacles, frozenset(stale), highest)


def _find_obstacle(look: BackupCatalog | ArchiveError, wall_s: float | None, before: Lsn | None) -> ArchiveError | None:
    if isinstance(look, ArchiveError):
        return look
    if not look.contents.complete:
        return MomentUnreachable("it has no backup of this cluster")
    try:
        plan_restore(look, wall_s, before)
    except MomentUnreachable as failure:
        return failure
    return None


def _measure_reach(catalog: BackupCatalog) -> tuple[int, Lsn]:
    """The timeline counts first: a restore in place goes back in the WAL."""
    live = catalog.lineage.live_branch
    return live.history.timeline, find_stored_end(catalog, live)


def _has_moment(catalog: BackupCatalog, wall_s: float | None) -> bool:
    """Whether it is known to have all WAL up to that time."""
    branch = branch_at_time(catalog.lineage, wall_s)
    if wall_s is None or branch.newest_wall_s is None:
        return False
    return wall_s <= branch.newest_wall_s and branch.until <= find_stored_end(catalog, branch)


def _is_one_cluster(read: Mapping[StorageRole, BackupCatalog]) -> bool:
    return len({each.contents.system_identifier for each in read.values()}) == 1


def _follows_same_branch(staler: BackupCatalog, fresher: BackupCatalog, wall_s: float | None) -> bool:
    """Whether both mean the same history by that moment.  If not, the staler has abandoned data."""
    old, new = (branch_at_time(each.lineage, wall_s).history for each in (staler, fresher))
    return keeps_commits(old, new)


def forget_stored_end(lineage: Lineage | None) -> Lineage | None:
    """Drop how far the first storage has got.  The second may lack the last of that, and still serves."""
    if lineage is None or lineage.live_branch.closed:
        return lineage
    return replace_live_branch(lineage, replace(lineage.live_branch, until=NOWHERE, newest_wall_s=None))
