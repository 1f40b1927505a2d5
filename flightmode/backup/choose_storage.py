"""Chooses which of the two storages a restore reads, and what it must say about that (B1)."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from flightmode.backup.restore_plan import find_stored_end, plan_restore
from flightmode.backup.storage_copy import build_storage_copy
from flightmode.backup.timeline_lineage import branch_at_time, keeps_commits, list_inherited_gaps, replace_live_branch
from flightmode.errors import ArchiveError, MomentUnreachable
from flightmode.errors.base import ErrorCase
from flightmode.model.backups.backup_archive import ArchiveGapCause, BackupCatalog, Lineage
from flightmode.model.backups.stanza import StoredCluster
from flightmode.model.wal.longest_history import Copy, find_longest_history, find_newest_history, list_dropped
from flightmode.model.wal.lsn import NOWHERE, Lsn


class StorageRole(StrEnum):
    """[backup] or [backup.second]."""

    FIRST = "first"
    SECOND = "second"

    @property
    def other(self) -> "StorageRole":
        return StorageRole.SECOND if self is StorageRole.FIRST else StorageRole.FIRST


StorageLooks = Mapping[StorageRole, BackupCatalog | ArchiveError]
"""What each storage holds, or why that is unknown."""


OTHER_CLUSTER: Final = "the storage has the backups of another cluster with this name"
"""The message of a look at such a storage."""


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
    end: Lsn
    """How far a restore of the newest moment must get, whichever storage serves it."""


def choose_storage(looks: StorageLooks, wall_s: float | None, before: Lsn | None = None) -> StorageChoice:
    """Prefer the first storage, unless it can't serve that moment, or is behind the second.

    Where the wanted cluster is known, a look at another cluster's backups has failed already.
    """
    first, second = StorageRole
    foreign = _find_foreign_storages(looks)
    read = {role: each for role, each in looks.items() if isinstance(each, BackupCatalog) and role not in foreign}
    found = {role: foreign.get(role) or _find_obstacle(looks[role], wall_s, before) for role in StorageRole}
    obstacles = {role: each for role, each in found.items() if each is not None}
    order = [role for role in StorageRole if role not in obstacles]
    copies = {role: build_storage_copy(role, each) for role, each in read.items()}
    behind = _find_storages_behind(copies)
    if len(order) > 1 and not _has_moment(read[first], wall_s):
        order.sort(key=lambda role: (role in behind, -find_longest_history([copies[role]]).end))
    for role in tuple(order):
        if role in behind and _is_one_cluster(read) and not _follows_same_branch(read[role], read[role.other], wall_s):
            obstacles[role] = MomentUnreachable("it has missed a restore in place or a forced failover")
            order.remove(role)
    if wall_s is None and before is None and len(order) > 1 and _hides_failover(read[order[1]], read[order[0]]):
        obstacles[order.pop()] = MomentUnreachable("it has missed a failover, and lacks the commits since")
    stale = {role for role in order if role.other not in read or role in behind}
    if second in obstacles and obstacles[second].case == ErrorCase.OTHER_CLUSTER:
        stale.discard(first)
    # A first storage that was wiped may have had more.  A second one begins empty.
    stale |= {second} if first in obstacles else set()
    highest = max((each.lineage.highest for each in read.values()), default=1)
    end = _find_live_end(read[order[0]]) if order else NOWHERE
    return StorageChoice(tuple(order), obstacles, frozenset(stale), highest, end)


def _find_foreign_storages(looks: StorageLooks) -> dict[StorageRole, ArchiveError]:
    """Refuse both if they have the backups of different clusters."""
    filled = {role: x.contents for role, x in looks.items() if isinstance(x, BackupCatalog) and x.contents.complete}
    if len({each.system_identifier for each in filled.values()}) < 2:
        return {}
    return dict.fromkeys(filled, build_two_clusters_error())


def build_two_clusters_error() -> ArchiveError:
    """Build the error for two storages with different clusters, of which nothing marks ours."""
    text = (
        "the two storages have different clusters with this name. Describe only the right "
        "storage in [backup], remove [backup.second], and run the command again"
    )
    return ArchiveError(text)


def is_first_storage_enough(
    first: BackupCatalog, wall_s: float | None, system_identifier: str | None, *, is_primary: bool
) -> bool:
    """Whether nothing in the second storage could change the restored data.

    A primary knows its history, and waits until the storage has all of its WAL.
    """
    return first.contents.system_identifier == system_identifier and (is_primary or _has_moment(first, wall_s))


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


def _find_storages_behind(copies: Mapping[StorageRole, Copy]) -> set[StorageRole]:
    """Return those that are not on the newest history, or whose WAL ends before commits that the other has."""
    # A backup may be listed before its WAL is.
    stored = {role: replace(each, bases=()) for role, each in copies.items()}
    # Version 0.1.0 may have used a timeline number twice.  The first of such histories counts as the newest.
    live = find_newest_history(sorted(stored.values(), key=lambda each: -each.end))
    current = [each for each in stored.values() if each.history == live]
    return {role for role, each in stored.items() if each not in current or list_dropped(current, live, each.end)}


def _find_live_end(catalog: BackupCatalog) -> Lsn:
    """WAL behind a hole counts, so that a restore which stops at the hole fails."""
    return find_stored_end(catalog, catalog.lineage.live_branch)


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


def _hides_failover(staler: BackupCatalog, fresher: BackupCatalog) -> bool:
    """Whether the old primary's last WAL gets as far as the new one's.  No position then shows what is missing."""
    old, new = (each.lineage.live_branch.history for each in (staler, fresher))
    is_as_long = _find_live_end(staler) >= _find_live_end(fresher)
    return old.timeline < new.timeline and keeps_commits(old, new) and is_as_long


def forget_stored_end(lineage: Lineage | None) -> Lineage | None:
    """Drop how far the first storage has got.  The second may lack the last of that, and still serves."""
    if lineage is None or lineage.live_branch.closed:
        return lineage
    return replace_live_branch(lineage, replace(lineage.live_branch, until=NOWHERE, newest_wall_s=None))


def require_stored_end(lineage: Lineage, end: Lsn) -> Lineage:
    """Make a restore of the newest moment fail unless it gets to `end`."""
    return replace_live_branch(lineage, replace(lineage.live_branch, until=max(lineage.live_branch.until, end)))


def keep_own_foreign_gaps(catalog: BackupCatalog) -> Lineage:
    """Return the second storage's lineage with the files that another history has stored there.

    The leader's report wins over its own record, and only knows the files of the first storage.
    """
    if catalog.recorded is None:
        return catalog.lineage
    branches = []
    for each in catalog.lineage.branches:
        own = list_inherited_gaps(catalog.recorded, each.history, catalog.contents.segment_bytes)
        branches.append(replace(each, gaps=(*each.gaps, *(x for x in own if x.cause is ArchiveGapCause.FOREIGN))))
    return replace(catalog.lineage, branches=tuple(branches))


def merge_stored_clusters(found: Sequence[StoredCluster]) -> list[StoredCluster]:
    """Return each cluster of the two storages once, as the one with its newest WAL has it.

    If both have that, the earlier upload counts.  The later is a copy, and no sign that the cluster still ran.
    """
    filled = (each for each in found if each.last_write_wall_s is not None)
    ranked = sorted(filled, key=lambda each: (each.newest_file, -(each.last_write_wall_s or 0.0)))
    best = {(each.birth.stanza, each.system_identifier): each for each in ranked}
    empty = {each.birth.stanza: each for each in found if all(each.birth.stanza != name for name, _ in best)}
    return [*best.values(), *empty.values()]
