"""Decides whether a node's key could destroy the backups.

Two things prevent that: a lock on the backups, or old versions that the key has no right to touch.
The answer is only "no" if a trial has seen all that one of them needs.
"""

from typing import Final

from flightmode.model.backups.deletion_protection_report import (
    NOTICE_DAYS,
    BackupsDestroyable,
    ProtectionReport,
    StorageProtection,
)
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import format_count

TRIAL_EVERY_S: Final = 86400.0
_FRESH_S: Final = 2 * TRIAL_EVERY_S

Verdict = tuple[BackupsDestroyable, str]
"""The answer, and its reason."""


def judge_protection_report(report: ProtectionReport | None, wall_s: float) -> Verdict:
    """Judge the steward's last trial.  An old one proves nothing, because settings change."""
    if report is None:
        return BackupsDestroyable.UNKNOWN, "no steward has tried it yet"
    if abs(wall_s - report.wall_s) > _FRESH_S:
        return (BackupsDestroyable.UNKNOWN, f"no steward has tried it within {humanize_duration(_FRESH_S)}")
    return judge_protection(report.found, wall_s)


def judge_protection(found: StorageProtection, wall_s: float) -> Verdict:
    """Judge the findings of a trial."""
    if found.problem is not None:
        return BackupsDestroyable.UNKNOWN, found.problem
    if found.deletes_files:
        return (BackupsDestroyable.YES, "it can delete files, and only the storage's own snapshots help")
    if found.deletes_files is not None:
        return (BackupsDestroyable.UNKNOWN, "it can't delete files, but it may be able to overwrite them")
    if found.keeps_versions is None:
        return BackupsDestroyable.UNKNOWN, "the storage does not say whether it keeps old versions"
    if not found.keeps_versions:
        return BackupsDestroyable.YES, "the bucket keeps no old versions"
    if found.deletes_new_versions is None:
        return (BackupsDestroyable.UNKNOWN, "the storage does not say whether it may delete old versions")
    if found.deletes_new_versions:
        return BackupsDestroyable.YES, "it can delete old versions"
    return _judge_refusal(found, wall_s)


def _judge_refusal(found: StorageProtection, wall_s: float) -> Verdict:
    """Judge a bucket that has kept the test file.  That alone says nothing about older files."""
    lock, settings = found.backup_lock, found.open_settings
    is_locked = lock is not None and lock.until_wall_s > wall_s
    lacks_rights = found.deletes_unlocked_versions is False and settings == ()
    other_way = _describe_deletion_loophole(found)
    if lacks_rights and not other_way:
        return (BackupsDestroyable.NO, "it may neither delete old versions nor change the bucket's settings")
    is_binding = lock is not None and (lock.is_compliance or _obeys_governance_lock(found, wall_s))
    if lock is not None and is_locked and is_binding and found.locks_new_files:
        return _judge_lock_time_left(lock.until_wall_s - wall_s)
    if found.deletes_unlocked_versions and lock is not None and not is_locked:
        return (BackupsDestroyable.YES, "it can delete old versions, and the newest full backup has no lock")
    if lacks_rights:
        return BackupsDestroyable.UNKNOWN, f"it may not delete old versions, but {other_way}"
    if found.locks_new_files and lock is None:
        return (BackupsDestroyable.UNKNOWN, "new files get a lock, but none was seen on a full backup")
    if settings:
        return (BackupsDestroyable.UNKNOWN, f"it may be able to change the bucket's {', '.join(settings)}")
    return (BackupsDestroyable.UNKNOWN, "the test file is protected, but the backups were not seen to be")


def _judge_lock_time_left(left_s: float) -> Verdict:
    """A thief can stop new backups, and wait until the lock ends."""
    kept = f"object lock keeps the newest full backup for another {humanize_duration(left_s)}"
    if left_s >= NOTICE_DAYS * 86400:
        return BackupsDestroyable.NO, kept
    needed = format_count(NOTICE_DAYS, "day")
    return BackupsDestroyable.UNKNOWN, f"{kept}, but to notice a theft you may need {needed}"


def _describe_deletion_loophole(found: StorageProtection) -> str:
    """Say how a key could lose old versions with the plain right to delete files, or nothing."""
    if found.offers_purge:
        return "without object lock, this storage may let it delete a file with all its versions"
    if found.expires_versions_soon is None:
        return "it can't read for how long the bucket's lifecycle rules keep them"
    if found.expires_versions_soon:
        return f"a lifecycle rule keeps them for less than {format_count(NOTICE_DAYS, 'day')}"
    return ""


def _obeys_governance_lock(found: StorageProtection, wall_s: float) -> bool:
    """Whether the key has failed to bypass a governance lock, and can't give itself that right.

    A key that may delete no version fails in any case.  It might still lift the lock, and leave
    the rest to a lifecycle rule.
    """
    if not found.deletes_unlocked_versions:
        return False
    tried, settings = found.test_file_lock, found.open_settings
    has_failed = tried is not None and not tried.is_compliance and tried.until_wall_s > wall_s
    return has_failed and settings is not None and "policy" not in settings
