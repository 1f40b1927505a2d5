"""Turns the stewards' reports on the backups into the facts that commands and alerts show.

`summarize_backups` is the only summary of those reports, so `backup list`, the dashboard and the
alerts can't disagree.

`judge_protection` decides whether someone who steals a node's storage key could destroy the backups.
Two things prevent that: an object lock on the backups, or old object versions that the key has no
right to touch. The answer is "no" only if a trial has seen everything that one of the two needs.
"""

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any, Final

from flightmode.backups.rules.restorable import (
    describe_reported_damage,
    last_rehearsal,
    reported_branches,
    restorable_spans,
    usable_backups,
)
from flightmode.backups.rules.schedule import describe_unreadable
from flightmode.health.page_damage import current_page_reports, describe_page_damage, is_page_check_pending
from flightmode.model.backups.backup_archive import BackupReport, BaseBackup, RehearsalReport, WalReport
from flightmode.model.backups.deletion_protection_report import (
    NOTICE_DAYS,
    BackupsDestroyable,
    ProtectionReport,
    StorageProtection,
)
from flightmode.model.backups.second_storage import ListedBackup, SecondStorageReport
from flightmode.model.postgres.damaged_pages import PageReport
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count

TRIAL_EVERY_S: Final = 86400.0
"""How often a steward tests what the storage key may delete."""

_TRIAL_VALID_S: Final = 2 * TRIAL_EVERY_S
_SECOND_LAG_S: Final = 900.0
"""How far the second storage's WAL may lag, in addition to three archiving intervals."""
_SECOND_COPY_S: Final = 86400.0
"""How long it may take to copy a large database's backups to the second storage."""

Verdict = tuple[BackupsDestroyable, str]
"""Whether the key could destroy the backups, and the reason."""


# The summary


def summarize_backups(
    wal_report: WalReport | None,
    backup_report: BackupReport | None,
    rehearsal: RehearsalReport | None,
    second: SecondStorageReport | None,
    page_reports: Iterable[PageReport | None],
    wall_s: float,
) -> dict[str, Any]:
    """Return the keys of GET /backups that come from these reports. api/routes/backups.py describes them."""
    live_backups = backup_report.backups if backup_report else ()
    abandoned_backups = backup_report.abandoned if backup_report else ()
    branches = reported_branches(wal_report, live_backups) if wal_report else ()
    spans = restorable_spans((*abandoned_backups, *live_backups), branches)
    live_spans = [span for span in spans if not span.abandoned]

    # Only a lineage tells which backups are usable.
    listed_backups = live_backups
    if wal_report is not None and wal_report.lineage is not None:
        listed_backups = usable_backups(wal_report.lineage.live_branch, live_backups)

    archiving_problem = wal_report.problem if wal_report else None
    hindrance = archiving_problem or (backup_report.hindrance if backup_report else None)
    place = wal_report.place if wal_report else None
    valid_rehearsal = last_rehearsal(rehearsal, backup_report, place)
    pages = current_page_reports(page_reports, wall_s)
    return {
        "wall_s": wall_s,
        "newest_wall_s": live_spans[-1].to_wall_s if live_spans else None,
        "spans": [asdict(span) for span in spans],
        "backups": [_summarize_backup(backup) for backup in listed_backups],
        "stored_bytes": backup_report.stored_bytes if backup_report else None,
        "running": backup_report.running.value if backup_report and backup_report.running else None,
        "problem": hindrance or (backup_report.problem if backup_report else None),
        "wish": backup_report.wish if backup_report else None,
        "rehearsed_wall_s": valid_rehearsal.wall_s if valid_rehearsal else None,
        "rehearsal_took_s": valid_rehearsal.took_s if valid_rehearsal else None,
        "rehearsal_problem": rehearsal.problem if rehearsal else None,
        "rehearsal_wish": rehearsal.wish if rehearsal else None,
        "heard_wall_s": wal_report.wall_s if wal_report else None,
        "hindrance": hindrance,
        "damage": describe_page_damage(backup_report, pages, wall_s),
        "damaged_backup": backup_report.damaged if backup_report else None,
        "wal_damage": describe_reported_damage(wal_report, wall_s) or describe_unreadable(rehearsal, wall_s),
        "pinned": backup_report.pinned if backup_report else None,
        "place": place,
        "second": _summarize_second(second, rehearsal, wall_s) if second else None,
        # Only the alerts use this key.
        "is_damage_sought": is_page_check_pending(backup_report, pages),
    }


def _summarize_backup(backup: BaseBackup) -> ListedBackup:
    return {
        "label": backup.label,
        "kind": backup.kind,
        "began_wall_s": backup.began_wall_s,
        "ended_wall_s": backup.ended_wall_s,
        "database_bytes": backup.database_bytes,
        "stored_bytes": backup.stored_bytes,
    }


def _summarize_second(report: SecondStorageReport, rehearsal: RehearsalReport | None, wall_s: float) -> dict[str, Any]:
    """Return the object `second` of GET /backups. A rehearsal counts only if it restored from this very storage."""
    own_rehearsal = None
    if rehearsal and rehearsal.second and rehearsal.second.place == report.place:
        own_rehearsal = rehearsal.second
    return {
        "heard_wall_s": report.wall_s,
        "newest_backup": report.newest_backup,
        "backup_wall_s": report.backup_wall_s,
        "newest_wall_s": report.newest_wall_s,
        "complete_wall_s": report.complete_wall_s,
        "problem": report.problem,
        "takes_wal": report.takes_wal,
        "stale": describe_second_storage_lag(report, wall_s),
        "place": report.place,
        "rehearsed_wall_s": own_rehearsal.wall_s if own_rehearsal else None,
        "rehearsal_took_s": own_rehearsal.took_s if own_rehearsal else None,
        "rehearsal_problem": own_rehearsal.problem if own_rehearsal else None,
    }


def describe_second_storage_lag(report: SecondStorageReport | None, wall_s: float) -> str | None:
    """Say what the second storage has lacked for too long, or return None.

    This also covers a steward that has stopped reporting, because the times in its last report age.
    """
    if report is None:
        return None
    incomplete_s = wall_s - (report.complete_wall_s or report.since_wall_s)
    if report.newest_wall_s is None:
        text = "the second storage has no backup that can be restored"
    elif wall_s - report.newest_wall_s > _SECOND_LAG_S + 3 * report.archive_every_s:
        age = humanize_duration(wall_s - report.newest_wall_s)
        text = f"the latest restorable point in the second storage is {age} old"
    elif incomplete_s > _SECOND_COPY_S:
        text = f"the second storage has lacked files of the first for {humanize_duration(incomplete_s)}"
    else:
        return None
    return text if report.problem is None else f"{text}: {report.problem}"


# Whether a stolen key could destroy the backups


def judge_protection_report(report: ProtectionReport | None, wall_s: float) -> Verdict:
    """Judge the steward's last trial. An old trial proves nothing, because settings change."""
    if report is None:
        return BackupsDestroyable.UNKNOWN, "no steward has tried it yet"
    if abs(wall_s - report.wall_s) > _TRIAL_VALID_S:
        return BackupsDestroyable.UNKNOWN, f"no steward has tried it within {humanize_duration(_TRIAL_VALID_S)}"
    return judge_protection(report.found, wall_s)


def judge_protection(trial: StorageProtection, wall_s: float) -> Verdict:
    """Decide from the findings of a trial whether the key could destroy the backups."""
    if trial.problem is not None:
        return BackupsDestroyable.UNKNOWN, trial.problem

    # Only a storage of plain files has `deletes_files`.
    if trial.deletes_files:
        return BackupsDestroyable.YES, "it can delete files, and only the storage's own snapshots help"
    if trial.deletes_files is not None:
        return BackupsDestroyable.UNKNOWN, "it can't delete files, but it may be able to overwrite them"

    # A bucket must keep old versions, and must have refused to delete a version of the test file.
    if trial.keeps_versions is None:
        return BackupsDestroyable.UNKNOWN, "the storage does not say whether it keeps old versions"
    if not trial.keeps_versions:
        return BackupsDestroyable.YES, "the bucket keeps no old versions"
    if trial.deletes_new_versions is None:
        return BackupsDestroyable.UNKNOWN, "the storage does not say whether it may delete old versions"
    if trial.deletes_new_versions:
        return BackupsDestroyable.YES, "it can delete old versions"
    return _judge_refusal(trial, wall_s)


def _judge_refusal(trial: StorageProtection, wall_s: float) -> Verdict:
    """Judge a bucket that has refused to delete the test file. That alone says nothing about older files."""
    # The first protection: the key lacks the rights, and has no way around that.
    lacks_rights = trial.deletes_unlocked_versions is False and trial.open_settings == ()
    loophole = _describe_deletion_loophole(trial)
    if lacks_rights and loophole is None:
        return BackupsDestroyable.NO, "it may neither delete old versions nor change the bucket's settings"

    # The second protection: the newest full backup has a lock that the key can't bypass.
    lock = trial.backup_lock
    is_locked = lock is not None and lock.until_wall_s > wall_s
    is_binding = lock is not None and (lock.is_compliance or _obeys_governance_lock(trial, wall_s))
    if lock is not None and is_locked and is_binding and trial.locks_new_files:
        return _judge_lock_time_left(lock.until_wall_s - wall_s)

    # Neither is proven, so name what is missing.
    if trial.deletes_unlocked_versions and lock is not None and not is_locked:
        return BackupsDestroyable.YES, "it can delete old versions, and the newest full backup has no lock"
    if lacks_rights:
        return BackupsDestroyable.UNKNOWN, f"it may not delete old versions, but {loophole}"
    if trial.locks_new_files and lock is None:
        return BackupsDestroyable.UNKNOWN, "new files get a lock, but none was seen on a full backup"
    if trial.open_settings:
        return BackupsDestroyable.UNKNOWN, f"it may be able to change the bucket's {', '.join(trial.open_settings)}"
    return BackupsDestroyable.UNKNOWN, "the test file is protected, but the backups were not seen to be"


def _describe_deletion_loophole(trial: StorageProtection) -> str | None:
    """Say how the plain right to delete files may be enough to destroy old versions. None: it is not."""
    if trial.offers_purge:
        return "without object lock, this storage may let it delete a file with all its versions"
    if trial.expires_versions_soon is None:
        return "it can't read for how long the bucket's lifecycle rules keep them"
    if trial.expires_versions_soon:
        return f"a lifecycle rule keeps them for less than {format_count(NOTICE_DAYS, 'day')}"
    return None


def _obeys_governance_lock(trial: StorageProtection, wall_s: float) -> bool:
    """Whether the key has failed to bypass a governance lock, and can't give itself that right."""
    if not trial.deletes_unlocked_versions:
        # A key that may delete no version fails in any case, which proves nothing. It might still lift
        # the lock, and leave the rest to a lifecycle rule.
        return False
    lock = trial.test_file_lock
    has_failed_to_bypass = lock is not None and not lock.is_compliance and lock.until_wall_s > wall_s
    may_change_policy = trial.open_settings is None or "policy" in trial.open_settings
    return has_failed_to_bypass and not may_change_policy


def _judge_lock_time_left(left_s: float) -> Verdict:
    """Judge whether a lock lasts until a theft is noticed. A thief can stop new backups, and wait for it to end."""
    reason = f"object lock keeps the newest full backup for another {humanize_duration(left_s)}"
    if left_s >= NOTICE_DAYS * 86400:
        return BackupsDestroyable.NO, reason
    notice = format_count(NOTICE_DAYS, "day")
    return BackupsDestroyable.UNKNOWN, f"{reason}, but to notice a theft you may need {notice}"
