"""Decides what the second storage gets, and whether it is complete enough to become the first (B9).

The leader archives WAL to both storages. Everything else reaches the second one as a copy of the
first, except while the first fails: then backups are made directly to the second.

A copy only adds what the second storage lacks, and what expires there depends only on what it holds
itself. So a first storage that is emptied or damaged takes nothing away from the second.
"""

import math
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final

from flightmode.backups.rules.lineage import newest_lineage, replace_live_branch
from flightmode.backups.rules.restorable import backups_on_timeline, find_missing_segments, gap_cause_by_segment
from flightmode.backups.rules.retention import expirable_backup_labels
from flightmode.backups.rules.schedule import BackupSchedule, due_backup_kind
from flightmode.backups.rules.stanzas import list_earlier_stanzas
from flightmode.errors import RequestWrong
from flightmode.model.backups.backup_archive import (
    ArchiveGap,
    ArchiveGapCause,
    BackupCatalog,
    BackupKind,
    BackupReport,
    BaseBackup,
    Lineage,
    LineageBranch,
    RehearsalReport,
    WalReport,
    WalSegment,
    expected_segments,
    segment_in_history,
)
from flightmode.model.backups.second_storage import BackupsAnswer
from flightmode.model.backups.stanza import Ancestry
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.wal.lsn import NOWHERE

_AFTER_BIRTH_S: Final = 86400.0
"""How long a parent's files are still wanted after a cluster was made from it. A restore needs a
commit after its target time."""
_LATE_S: Final = 600.0
"""The age from which a report or the archived WAL is late: ten times the default archiving interval."""


# Copying from the first storage


@dataclass(frozen=True, slots=True)
class ChainCopy:
    """What the second storage lacks of one full backup, its incremental ones, and the WAL since."""

    files: tuple[str, ...]
    """The segments and .history files. They are copied before the backups."""
    backups: tuple[BaseBackup, ...]
    """Oldest first, because each needs those before it."""


def plan_copies(
    first: BackupCatalog, second: BackupCatalog, expired: Collection[str] = (), until_wall_s: float = math.inf
) -> tuple[ChainCopy, ...]:
    """Return what to copy to the second storage. The newest chain comes first, because it protects the present.

    `expired` has the labels of the full backups that the second storage does not keep. Nothing that
    was stored after `until_wall_s` is copied.
    """
    size = first.contents.segment_bytes
    held_labels = {backup.label for backup in second.contents.complete}
    missing_backups = [
        backup
        for backup in first.contents.complete
        if backup.label not in held_labels
        and backup.full_backup_label not in expired
        and backup.ended_wall_s <= until_wall_s
    ]
    missing_files = _list_missing_files(first, second, until_wall_s)

    # Each chain takes the WAL from its start on, except what a newer chain has taken. The newest also
    # takes all .history files. WAL from before the oldest chain is left over, and is not copied.
    all_backups = [*second.contents.complete, *missing_backups]
    copies = []
    for full_label in sorted({backup.full_backup_label for backup in all_backups}, reverse=True):
        chain = [backup for backup in all_backups if backup.full_backup_label == full_label]
        first_segment = min(WalSegment(backup.timeline, backup.start // size) for backup in chain)
        first_name = first_segment.file_name(size)
        files = {name for name in missing_files if name.endswith(".history") or name >= first_name}
        missing_files -= files
        backups = tuple(backup for backup in missing_backups if backup.full_backup_label == full_label)
        if files or backups:
            copies.append(ChainCopy(tuple(sorted(files)), backups))
    return tuple(copies)


def _list_missing_files(first: BackupCatalog, second: BackupCatalog, until_wall_s: float) -> set[str]:
    """Return the segments and .history files that the second storage lacks, and that it may get now."""
    unusable = _list_unusable_segments(first)
    # A timeline must wait until the stored lineage knows it, because a restore would have to guess its meaning.
    highest_timeline = (second.recorded or second.lineage).highest
    return {
        name
        for name, file in first.files.items()
        if name not in second.files
        and name not in unusable
        and int(name[:8], 16) <= highest_timeline
        and file.wall_s <= until_wall_s
    }


def _list_unusable_segments(catalog: BackupCatalog) -> set[str]:
    """Return the names of the stored segments that are damaged, or that have another history's WAL."""
    size = catalog.contents.segment_bytes
    names = set()
    for branch in catalog.lineage.branches:
        for number, cause in gap_cause_by_segment(branch.gaps, size).items():
            if cause in (ArchiveGapCause.FOREIGN, ArchiveGapCause.DAMAGED):
                names.add(segment_in_history(branch.history, number, size).file_name(size))
    return names


def choose_whole_backups(
    chain: Sequence[BaseBackup], lineage: Lineage, stored: Collection[str], size: int
) -> Sequence[BaseBackup]:
    """Return the part of a chain that the second storage may list.

    It ends before the first unreadable backup, and with the last backup whose own WAL is in `stored`.
    """
    readable = list(takewhile(lambda backup: not backup.unreadable, chain))
    for index in reversed(range(len(readable))):
        if any(_has_own_wal(readable[index], branch, stored, size) for branch in lineage.branches):
            return chain[: index + 1]
    return ()


def _has_own_wal(backup: BaseBackup, branch: LineageBranch, stored: Collection[str], size: int) -> bool:
    """Whether the backup is on this branch, and `stored` has all segments that make it consistent."""
    if not branch.history.contains_position(backup.timeline, backup.stop):
        return False
    first_number = backup.start // size
    last_number = (backup.stop - 1) // size
    return not find_missing_segments(branch.history, first_number, last_number + 1, size, stored)


def list_unwanted_backups(
    offered: Sequence[BaseBackup],
    held: Sequence[BaseBackup],
    live: LineageBranch,
    schedule: BackupSchedule,
    rehearsed: str | None,
) -> set[str]:
    """Return the labels of the `offered` full backups that would expire at once beside the `held` ones.

    A first storage whose key can't delete offers them forever, so they would be copied again and again.
    """
    unwanted = set()
    for candidate in offered:
        if candidate.label != candidate.full_backup_label:
            continue
        backup_by_label = {backup.label: backup for backup in (candidate, *held)}
        after_copy = [backup_by_label[label] for label in sorted(backup_by_label)]
        if candidate.label in expirable_backup_labels(after_copy, live, schedule, rehearsed):
            unwanted.add(candidate.label)
    return unwanted


def find_rehearsed_label(rehearsal: RehearsalReport | None) -> str | None:
    """Return the label of the newest full backup that has passed a rehearsal in either storage.

    If only the first storage counted and that one died, its last rehearsed backup would keep all later
    WAL in the second storage forever.
    """
    if rehearsal is None:
        return None
    labels = [rehearsal.passed]
    if rehearsal.second is not None:
        labels.append(rehearsal.second.passed)
    return max((label for label in labels if label), default=None)


def list_stanzas_to_copy(ancestry: Ancestry) -> dict[str, float]:
    """Return the stanzas of this cluster's past, newest first, each with the time of its last wanted file.

    The cluster that this one was restored from may still run, and what it stores later is not our past.
    """
    own_stanzas = {ancestry[-1].stanza, *list_earlier_stanzas(ancestry)}
    wanted_until = {}
    child_birth_s = math.inf
    for origin in reversed(ancestry):
        wanted_until[origin.stanza] = math.inf if origin.stanza in own_stanzas else child_birth_s + _AFTER_BIRTH_S
        child_birth_s = origin.wall_s
    return wanted_until


def merge_lineages(first: BackupCatalog, second: BackupCatalog) -> Lineage:
    """Return the lineage for the second storage. It has no gap where only the first storage has lost WAL."""
    size = first.contents.segment_bytes
    merged = newest_lineage((first.lineage, second.recorded))
    assert merged is not None
    branches = []
    for branch in merged.branches:
        gaps = tuple(gap for gap in branch.gaps if _is_gap_in_second(gap, branch, second, size))
        branches.append(replace(branch, gaps=gaps))
    return Lineage(tuple(branches), max(merged.highest, first.lineage.highest), merged.losses)


def _is_gap_in_second(gap: ArchiveGap, branch: LineageBranch, second: BackupCatalog, size: int) -> bool:
    if gap.cause is ArchiveGapCause.FOREIGN:
        return True
    segments = expected_segments(branch.history, gap.begin // size, gap.end // size, size)
    return any(segment.file_name(size) not in second.files for segment in segments)


def drop_storage_claims(lineage: Lineage) -> Lineage:
    """Return the lineage without what holds only for the first storage: the gaps, and the live branch's extent."""
    branches = tuple(replace(branch, gaps=()) for branch in lineage.branches)
    live = replace(branches[-1], since=NOWHERE, until=NOWHERE, newest_wall_s=None)
    return replace_live_branch(replace(lineage, branches=branches), live)


# Backing up directly while the first storage fails


def is_first_storage_failing(wal_report: WalReport | None, backup_report: BackupReport | None) -> bool:
    """Whether the duty `backups` can't even attempt a backup."""
    if wal_report is not None and wal_report.problem is not None:
        return True
    return backup_report is not None and backup_report.hindrance is not None


def choose_direct_backup(
    schedule: BackupSchedule,
    held: Sequence[BaseBackup],
    live: LineageBranch | None,
    in_first: Sequence[BaseBackup],
    wall_s: float,
) -> BackupKind | None:
    """Return the kind of backup that is due in the second storage while the first fails, or None.

    `held` has the second storage's backups. `live` is its live branch, or None while it takes no WAL.
    """
    if live is None:
        return None if held else BackupKind.FULL
    on_branch = backups_on_timeline(live.history, held)
    if not on_branch or on_branch[-1].unreadable:
        return BackupKind.FULL
    passed_gaps = [gap for gap in live.gaps if gap.end <= live.until]
    kind = due_backup_kind(schedule, on_branch, passed_gaps, wall_s)
    if kind is None:
        return None
    # Never continue a chain of the first storage, which may return and continue that chain itself.
    newest = on_branch[-1]
    is_own_chain = newest == held[-1] and all(backup.label < newest.full_backup_label for backup in in_first)
    return kind if is_own_chain else BackupKind.FULL


# Making the second storage the first. These functions read an answer of GET /backups.


def check_storage_change(answer: BackupsAnswer, place: str) -> str | None:
    """Return a warning if `place`, as the new first storage, may lack history.

    Raises RequestWrong instead if waiting would avoid that. A first storage that fails can always be left.
    """
    if answer.get("place") in (None, place) or not answer["spans"]:
        return None
    second = answer.get("second") or {}
    if second.get("place") != place:
        return (
            "[backup] names another storage than the cluster uses, and not its second one. Earlier moments are not "
            "copied there. To change the storage without a gap: flightmode explain storage-is-gone"
        )
    shortfall = describe_second_shortfall(answer)
    if shortfall is None:
        return None
    has_failed = answer.get("hindrance") is not None or answer["wall_s"] - (answer["newest_wall_s"] or 0.0) > _LATE_S
    if has_failed:
        return f"the new first storage may lack some history: {shortfall}"
    text = (
        f"the second storage can't become the first yet: {shortfall}. Run the command "
        "again when `flightmode backup list` says that it has everything"
    )
    raise RequestWrong(text, hint="flightmode backup list", changed_nothing=True)


def describe_second_shortfall(answer: BackupsAnswer) -> str | None:
    """Say what the second storage lacks of the first. None: it has everything."""
    second = answer.get("second")
    if second is None:
        return "no steward has reported on it yet"
    report_age_s = answer["wall_s"] - second["heard_wall_s"]
    if report_age_s > _LATE_S:
        return f"no steward has reported on it for {humanize_duration(report_age_s)}"
    if second["problem"] is not None:
        return str(second["problem"])
    if second["complete_wall_s"] is None or second["newest_wall_s"] is None:
        return "the history is still being copied"
    copied_backup_s = second["backup_wall_s"] or 0.0
    if any(backup["ended_wall_s"] > copied_backup_s for backup in answer["backups"]):
        return "the newest backup is still being copied"
    behind_s = (answer["newest_wall_s"] or 0.0) - second["newest_wall_s"]
    if behind_s > _LATE_S:
        return f"its WAL is {humanize_duration(behind_s)} behind"
    return None


def is_working_second_storage(answer: BackupsAnswer, place: str) -> bool:
    """Whether `place` is the cluster's second storage, and accepts the key that the nodes have for it."""
    second = answer.get("second") or {}
    if second.get("place") != place or answer["wall_s"] - second["heard_wall_s"] > _LATE_S:
        return False
    return second["problem"] is None or bool(second.get("takes_wal"))
