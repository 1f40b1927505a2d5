"""Decides where a restore gets its base backup and its WAL (B1, B2).

There are up to three sources, and each may lack something that another has. A restore must neither
return older data than it could have, nor mix two histories. The decisions come in this order:

1. `choose_storage` ranks the two storages, and says why one can't serve.
2. `plan_storage_join` combines them, if together they reach further than either does alone.
3. `plan_with_all_logs` adds the witness's WAL after the end of the archive. That WAL is proven to be
   a primary's, but the witness may offer an old log, or only a part of one.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from flightmode.backups.rules.lineage import (
    advance_lineage,
    branch_at_time,
    keeps_commits,
    list_inherited_gaps,
    newest_lineage,
    replace_live_branch,
)
from flightmode.backups.rules.restorable import backups_on_timeline
from flightmode.backups.rules.restore_plan import (
    RestorePlan,
    WitnessRange,
    find_stored_end,
    list_stored_numbers,
    plan_restore,
)
from flightmode.errors import ArchiveError, MomentUnreachable, WitnessWalUnavailable
from flightmode.errors.base import ErrorCase
from flightmode.model.backups.backup_archive import (
    AT_ONCE,
    ArchiveGapCause,
    BackupCatalog,
    Lineage,
    StoredFile,
    WalSegment,
)
from flightmode.model.backups.stanza import StoredCluster
from flightmode.model.backups.witness_wal import ListedLog, WitnessLog
from flightmode.model.wal.longest_history import (
    Base,
    Copy,
    WalRange,
    build_node_copy,
    find_longest_history,
    find_newest_history,
    find_unbroken_end,
    list_dropped,
)
from flightmode.model.wal.lsn import NOWHERE, Lsn

OTHER_CLUSTER: Final = "the storage has the backups of another cluster with this name"
"""The error message for such a storage."""


class StorageRole(StrEnum):
    """Which storage is meant: [backup] or [backup.second]."""

    FIRST = "first"
    SECOND = "second"

    @property
    def other(self) -> StorageRole:
        return StorageRole.SECOND if self is StorageRole.FIRST else StorageRole.FIRST


StorageLooks = Mapping[StorageRole, BackupCatalog | ArchiveError]
"""The catalog of each storage, or the error that reading it has raised."""


# Choosing one of the two storages


@dataclass(frozen=True, slots=True)
class StorageChoice:
    """The storages that a restore tries, and why it skips the others."""

    order: tuple[StorageRole, ...]
    """Best first. Empty if neither can serve."""
    obstacles: Mapping[StorageRole, ArchiveError]
    maybe_stale: frozenset[StorageRole]
    """The storages whose newest moment may be older than the other's is, or was."""
    highest: int
    """The highest timeline that either storage knows."""
    end: Lsn
    """How far a restore of the newest moment must get, whichever storage serves it."""


def choose_storage(looks: StorageLooks, wall_s: float | None, before: Lsn | None = None) -> StorageChoice:
    """Rank the storages for a restore. The first is preferred, unless it can't serve the target or is behind."""
    first = StorageRole.FIRST
    second = StorageRole.SECOND
    catalogs = _readable_catalogs(looks)

    # A caller that knows which cluster it wants has already turned another cluster's catalog into an
    # error. So if two clusters remain, nothing says which is ours, and both storages are refused.
    obstacles: dict[StorageRole, ArchiveError] = {}
    if _hold_different_clusters(catalogs.values()):
        obstacles = dict.fromkeys(StorageRole, build_two_clusters_error())
        return StorageChoice(order=(), obstacles=obstacles, maybe_stale=frozenset({second}), highest=1, end=NOWHERE)
    for role in StorageRole:
        obstacle = _find_obstacle(looks[role], wall_s, before)
        if obstacle is not None:
            obstacles[role] = obstacle

    # Unless the first storage is known to cover the target, the one that gets further comes first.
    # The sort is stable, so the first storage wins a tie.
    order = [role for role in StorageRole if role not in obstacles]
    copies = {role: build_storage_copy(role, catalog) for role, catalog in catalogs.items()}
    behind = _find_storages_behind(copies)
    if len(order) > 1 and not _has_moment(catalogs[first], wall_s):
        order.sort(key=lambda role: (role in behind, -find_longest_history([copies[role]]).end))

    # A storage that is behind can still serve, unless it would restore the wrong data without any error.
    for role in tuple(order):
        if role not in behind or not _is_one_cluster(catalogs.values()):
            continue
        if not _follows_same_branch(catalogs[role], catalogs[role.other], wall_s):
            obstacles[role] = MomentUnreachable("it has missed a restore in place or a forced failover")
            order.remove(role)
    wants_newest = wall_s is None and before is None
    if wants_newest and len(order) > 1 and _hides_failover(catalogs[order[1]], catalogs[order[0]]):
        fallback = order.pop()
        obstacles[fallback] = MomentUnreachable("it has missed a failover, and lacks the commits since")

    maybe_stale = {role for role in order if role.other not in catalogs or role in behind}
    if second in obstacles and obstacles[second].case == ErrorCase.OTHER_CLUSTER:
        maybe_stale.discard(first)
    # A first storage that was wiped may have had more. The reverse does not hold: a second one begins empty.
    if first in obstacles:
        maybe_stale.add(second)

    highest = max((catalog.lineage.highest for catalog in catalogs.values()), default=1)
    end = _find_live_end(catalogs[order[0]]) if order else NOWHERE
    return StorageChoice(tuple(order), obstacles, frozenset(maybe_stale), highest, end)


def _readable_catalogs(looks: StorageLooks) -> dict[StorageRole, BackupCatalog]:
    return {role: look for role, look in looks.items() if isinstance(look, BackupCatalog)}


def _hold_different_clusters(catalogs: Iterable[BackupCatalog]) -> bool:
    """Whether both storages have backups, and these belong to different clusters."""
    identifiers = {catalog.contents.system_identifier for catalog in catalogs if catalog.contents.complete}
    return len(identifiers) > 1


def build_two_clusters_error() -> ArchiveError:
    """Build the error for two storages that hold different clusters, when nothing says which is ours."""
    text = (
        "the two storages have different clusters with this name. Describe only the right "
        "storage in [backup], remove [backup.second], and run the command again"
    )
    return ArchiveError(text)


def _find_obstacle(look: BackupCatalog | ArchiveError, wall_s: float | None, before: Lsn | None) -> ArchiveError | None:
    """Return why one storage can't serve the target, or None if it can."""
    if isinstance(look, ArchiveError):
        return look
    if not look.contents.complete:
        return MomentUnreachable("it has no backup of this cluster")
    try:
        plan_restore(look, wall_s, before)
    except MomentUnreachable as failure:
        return failure
    return None


def build_storage_copy(name: str, catalog: BackupCatalog) -> Copy:
    """Describe a storage for `find_longest_history`: its live branch's WAL, and its usable backups, newest first."""
    live = catalog.lineage.live_branch
    wal = join_segments(list_stored_numbers(catalog, live), catalog.contents.segment_bytes)
    backups = backups_on_timeline(live.history, reversed(catalog.contents.usable_backups))
    bases = tuple(Base(backup.start, backup.stop, backup.label) for backup in backups)
    is_guessed = catalog.recorded is None or catalog.recorded.live_branch.history != live.history
    return Copy(name, live.history, wal, bases, is_guessed)


def join_segments(numbers: Iterable[int], size: int) -> tuple[WalRange, ...]:
    """Return the contiguous ranges of WAL that the segments with these numbers cover."""
    ranges: list[WalRange] = []
    for number in sorted(numbers):
        begin = Lsn(number * size)
        if ranges and ranges[-1].end == begin:
            begin = ranges.pop().begin
        ranges.append(WalRange(begin, Lsn((number + 1) * size)))
    return tuple(ranges)


def _find_storages_behind(copies: Mapping[StorageRole, Copy]) -> set[StorageRole]:
    """Return the storages that are not on the newest history, or whose WAL ends before commits that the other has."""
    # Compare only the WAL, because a backup may be listed before its WAL is.
    wal_copies = {role: replace(copy, bases=()) for role, copy in copies.items()}
    # Version 0.1.0 may have used a timeline number twice. Of two such histories, the longer counts as the newest.
    longest_first = sorted(wal_copies.values(), key=lambda copy: -copy.end)
    newest_history = find_newest_history(longest_first)
    current = [copy for copy in wal_copies.values() if copy.history == newest_history]
    return {
        role
        for role, copy in wal_copies.items()
        if copy not in current or list_dropped(current, newest_history, copy.end)
    }


def _has_moment(catalog: BackupCatalog, wall_s: float | None) -> bool:
    """Whether the storage is known to have all WAL up to `wall_s`. That is never known of the newest moment."""
    branch = branch_at_time(catalog.lineage, wall_s)
    if wall_s is None or branch.newest_wall_s is None:
        return False
    return wall_s <= branch.newest_wall_s and branch.until <= find_stored_end(catalog, branch)


def _is_one_cluster(catalogs: Iterable[BackupCatalog]) -> bool:
    """Whether all storages have the same system identifier, including one without a backup."""
    return len({catalog.contents.system_identifier for catalog in catalogs}) == 1


def _follows_same_branch(staler: BackupCatalog, fresher: BackupCatalog, wall_s: float | None) -> bool:
    """Whether both storages take the same branch to be live at `wall_s`. If not, `staler` has abandoned data."""
    old = branch_at_time(staler.lineage, wall_s).history
    new = branch_at_time(fresher.lineage, wall_s).history
    return keeps_commits(old, new)


def _hides_failover(staler: BackupCatalog, fresher: BackupCatalog) -> bool:
    """Whether `staler` has missed a failover, but the old primary's WAL in it goes as far as the new primary's.

    A restore from it would reach the required LSN, so nothing would show that commits are missing.
    """
    old = staler.lineage.live_branch.history
    new = fresher.lineage.live_branch.history
    is_as_long = _find_live_end(staler) >= _find_live_end(fresher)
    return old.timeline < new.timeline and keeps_commits(old, new) and is_as_long


def _find_live_end(catalog: BackupCatalog) -> Lsn:
    """Return the end of the live branch's stored WAL. WAL after a hole counts, so a restore that stops there fails."""
    return find_stored_end(catalog, catalog.lineage.live_branch)


def is_first_storage_enough(
    first: BackupCatalog, wall_s: float | None, system_identifier: str | None, *, is_primary: bool
) -> bool:
    """Whether nothing in the second storage could change the restored data, so that it need not be read.

    A primary knows its own history, and waits until the first storage has all of its WAL.
    """
    if first.contents.system_identifier != system_identifier:
        return False
    return is_primary or _has_moment(first, wall_s)


def merge_stored_clusters(clusters: Sequence[StoredCluster]) -> list[StoredCluster]:
    """Return each cluster of the two storages once, as the storage with its newest WAL describes it.

    If both have that WAL, the earlier upload counts. The later one is a copy, and no sign that the
    cluster was still running. A stanza without a backup is listed only if neither storage has one.
    """
    with_backups = [cluster for cluster in clusters if cluster.last_write_wall_s is not None]
    worst_first = sorted(with_backups, key=lambda cluster: (cluster.newest_file, -(cluster.last_write_wall_s or 0.0)))
    best = {(cluster.birth.stanza, cluster.system_identifier): cluster for cluster in worst_first}
    filled_stanzas = {cluster.birth.stanza for cluster in with_backups}
    empty = {cluster.birth.stanza: cluster for cluster in clusters if cluster.birth.stanza not in filled_stanzas}
    return [*best.values(), *empty.values()]


# Adapting the lineage to the storage that serves


def forget_stored_end(lineage: Lineage | None) -> Lineage | None:
    """Remove how far the first storage has the live branch. The second may lack the end of that, and still serve."""
    if lineage is None or lineage.live_branch.closed:
        return lineage
    return replace_live_branch(lineage, replace(lineage.live_branch, until=NOWHERE, newest_wall_s=None))


def require_stored_end(lineage: Lineage, end: Lsn) -> Lineage:
    """Return a lineage with which a restore of the newest moment fails unless it reaches `end`."""
    live = lineage.live_branch
    return replace_live_branch(lineage, replace(live, until=max(live.until, end)))


def keep_own_foreign_gaps(catalog: BackupCatalog) -> Lineage:
    """Return a storage's lineage, with gaps for the files that another history has stored in this very storage.

    The leader's report takes precedence over the second storage's own record, but it only knows the
    foreign files of the first storage.
    """
    if catalog.recorded is None:
        return catalog.lineage
    branches = []
    for branch in catalog.lineage.branches:
        recorded_gaps = list_inherited_gaps(catalog.recorded, branch.history, catalog.contents.segment_bytes)
        foreign_gaps = [gap for gap in recorded_gaps if gap.cause is ArchiveGapCause.FOREIGN]
        branches.append(replace(branch, gaps=(*branch.gaps, *foreign_gaps)))
    return replace(catalog.lineage, branches=tuple(branches))


# Restoring from both storages


@dataclass(frozen=True, slots=True)
class StorageJoin:
    """A restore from both storages: `role` supplies the backup, and the other supplies the segments in `borrowed`."""

    role: StorageRole
    borrowed: Mapping[str, StoredFile]
    lineage: Lineage


def plan_storage_join(looks: StorageLooks) -> StorageJoin | None:
    """Plan a restore from both storages. None: one alone is as good, or their WAL may come from two servers."""
    catalogs = _readable_catalogs(looks)
    # A storage without a backup does not know the size of a segment, so it gets the other's.
    sizes = [catalog.contents.segment_bytes for catalog in catalogs.values() if catalog.contents.complete]
    if len(catalogs) < 2 or not sizes or not _have_one_writer(*catalogs.values()):
        return None
    copies = []
    for role, catalog in catalogs.items():
        contents = replace(catalog.contents, segment_bytes=sizes[0])
        copies.append(build_storage_copy(role, replace(catalog, contents=contents)))

    together = find_longest_history(copies)
    if together.base_copy is None:
        return None
    if any(find_longest_history([copy], together.history).end >= together.end for copy in copies):
        return None

    base_role = StorageRole(together.base_copy)
    own_files = catalogs[base_role].files
    other_files = catalogs[base_role.other].files
    borrowed = {name: file for name, file in other_files.items() if file.checksum and name not in own_files}
    lineage = newest_lineage(catalog.lineage for catalog in catalogs.values())
    assert lineage is not None
    highest = max(catalog.lineage.highest for catalog in catalogs.values())
    return StorageJoin(base_role, borrowed, replace(lineage, highest=highest))


def _have_one_writer(first: BackupCatalog, second: BackupCatalog) -> bool:
    """Whether nothing suggests that two servers have written the WAL in these storages."""
    if first.contents.system_identifier != second.contents.system_identifier:
        return False
    for catalog in (first, second):
        for branch in keep_own_foreign_gaps(catalog).branches:
            if any(gap.cause is ArchiveGapCause.FOREIGN for gap in branch.gaps):
                return False
    # A file that is in both storages must have the same content.
    return all(file.checksum == second.files.get(name, file).checksum for name, file in first.files.items())


# Continuing with the witness's WAL


def can_witness_continue(recovery: RestorePlan) -> bool:
    """Whether the witness may have WAL that follows the stored WAL of this plan."""
    return recovery.is_live and not recovery.branch.closed and recovery.target.before is None


def first_wanted_lsn(recovery: RestorePlan) -> Lsn:
    """Return the LSN from which to fetch the witness's WAL.

    That is the first hole after the backup. The last stored segments are always fetched, so that they
    can be compared with the witness's.
    """
    size = recovery.segment_bytes
    first_hole: int = recovery.end
    for number in range(recovery.backups[0].start // size, recovery.end // size):
        if recovery.file_to_replay(number) not in recovery.files:
            first_hole = number * size
            break
    compared_from = max(0, recovery.end - AT_ONCE * size)
    return Lsn(min(first_hole, compared_from))


def plan_with_all_logs(
    catalog: BackupCatalog, recovery: RestorePlan, log: WitnessLog
) -> tuple[RestorePlan, WitnessLog]:
    """Return the plan that gets furthest with the witness's logs, and the log in which it ends.

    That log has a `problem` whenever the witness has WAL beyond it. Raises WitnessWalUnavailable if
    no log can be used.
    """
    longest_first = sorted((log, *log.older), key=lambda candidate: -candidate.end)
    # Any log may supply a whole segment, but only the log that ends the plan may supply a partial one.
    whole_segments: dict[str, str] = {}
    for candidate in longest_first:
        whole_segments.update(_whole_segment_checksums(candidate))

    failures: list[str] = []
    for candidate in longest_first:
        if not candidate.checksums:
            continue
        if candidate.end < log.longest_end:
            problem: str | None = _describe_unused_logs(failures, log)
        else:
            problem = candidate.problem or log.problem
        joined = replace(candidate, checksums={**whole_segments, **candidate.checksums}, problem=problem)
        try:
            plan = add_witness_range(follow_witness_history(catalog, recovery, joined), joined)
        except WitnessWalUnavailable as failure:
            failures.append(failure.message)
        else:
            return replace(plan, taken=max(plan.taken, log.history.timeline + 1)), joined
    raise WitnessWalUnavailable(_describe_unused_logs(failures, log))


def _whole_segment_checksums(log: WitnessLog) -> dict[str, str]:
    """Return the checksums of the segments that the log has completely, by name."""
    size = log.segment_bytes
    return {
        name: checksum
        for name, checksum in log.checksums.items()
        if WalSegment.parse(name, size).number < log.end // size
    }


def _describe_unused_logs(failures: list[str], log: WitnessLog) -> str:
    """Say why longer logs are not used: the failure of the longest, and why one could not be read."""
    reasons = failures[:1]
    if log.unread_problem is not None:
        reasons.append(f"a log can't be used: {log.unread_problem}")
    return "; ".join(reasons)


def follow_witness_history(catalog: BackupCatalog, recovery: RestorePlan, log: WitnessLog) -> RestorePlan:
    """Plan the restore again, along the log's history. Raises WitnessWalUnavailable if that is not the live one.

    The log's history may be newer than the backups know. Nothing says when a new branch began, so
    only a restore of the newest moment follows one.
    """
    live = recovery.branch.history
    size = recovery.segment_bytes
    if log.system_identifier != catalog.contents.system_identifier or log.segment_bytes != size:
        raise WitnessWalUnavailable("it is another cluster's")
    # The repository knows of a timeline that high, and it is not the live one.
    is_taken = live.timeline < log.history.timeline <= catalog.lineage.highest
    is_newest = recovery.target.wall_s is None and log.history.timeline > live.timeline
    if is_taken or not (is_newest or keeps_commits(live, log.history)):
        text = f"its timeline {log.history.timeline} does not continue the backups' timeline {live.timeline}"
        raise WitnessWalUnavailable(text)

    stored_end = max(recovery.end, recovery.branch.until)
    fork = log.history.timeline_end_lsn(live.timeline)
    if fork is not None:
        # The cluster has kept nothing of what the old primary archived after the fork.
        stored_end = min(stored_end, fork)
    lineage = advance_lineage(catalog.lineage, log.history, recovery.branch.began_wall_s, size)
    lineage = replace_live_branch(lineage, replace(lineage.live_branch, until=stored_end))
    try:
        return plan_restore(replace(catalog, lineage=lineage), recovery.target.wall_s)
    except MomentUnreachable:
        raise WitnessWalUnavailable(f"no backup leads to its timeline {log.history.timeline}") from None


def add_witness_range(recovery: RestorePlan, log: WitnessLog) -> RestorePlan:
    """Return the plan in which the log supplies the segments that are not stored. Raises WitnessWalUnavailable.

    `recovery` is the result of `follow_witness_history`.
    """
    size = recovery.segment_bytes
    history = recovery.branch.history
    start = recovery.backups[0].start
    stored_end = max(recovery.end, recovery.branch.until)
    end = max(log.end, stored_end)

    # For each segment that the recovery needs, look up the checksum in both sources.
    needed_numbers = range(start // size, (end + size - 1) // size)
    names = {number: recovery.file_to_replay(number) for number in needed_numbers}
    stored = {number: recovery.files[name].checksum for number, name in names.items() if name in recovery.files}
    offered = {number: log.checksums[name] for number, name in names.items() if name in log.checksums}

    if log.end <= stored_end:
        # The log adds nothing at the end. It can still fill a hole, but only with whole segments.
        offered = {number: checksum for number, checksum in offered.items() if number < log.end // size}
        if offered.keys() <= stored.keys():
            raise WitnessWalUnavailable("it has nothing after the stored WAL")

    # Where both have a segment, they must agree. Otherwise they come from different servers.
    for number, name in names.items():
        differs = number in stored and number in offered and offered[number] != stored[number]
        if differs or number in recovery.foreign:
            raise WitnessWalUnavailable(f"the stored segment {name} has other content")

    # Together they must lead from the backup to the end without a hole.
    copies = [
        Copy("storage", history, join_segments(stored, size)),
        Copy("witness", history, join_segments(offered, size)),
    ]
    reached = find_unbroken_end(copies, history, start)
    if reached < end:
        hole = f"neither it nor the backups have the segment {names[reached // size]}"
        raise WitnessWalUnavailable(f"{hole}, so the restored data will lack its commits up to {log.end}")
    return replace(recovery, witness=WitnessRange(frozenset(offered.keys() - stored.keys()), end))


def has_later_commits(catalog: BackupCatalog, recovery: RestorePlan, log: WitnessLog) -> bool:
    """Whether a restore of only the stored WAL would drop commits that this log has."""
    live = recovery.branch.history
    if log.system_identifier != catalog.contents.system_identifier:
        return False
    if log.history.timeline < live.timeline:
        # The cluster had already left that timeline.
        return False
    witness_copy = build_node_copy("witness", log.history, log.longest_end)
    return bool(list_dropped([witness_copy], live, recovery.end))


def is_listed_beyond(catalog: BackupCatalog, recovery: RestorePlan, log: ListedLog) -> bool:
    """Whether a log that could not be read may have commits after the end of this plan."""
    end = recovery.end if recovery.witness is None else recovery.witness.end
    has_our_wal = log.system_identifier == catalog.contents.system_identifier and log.begin < log.end
    return has_our_wal and (log.timeline, log.end) > (recovery.branch.history.timeline, end)
