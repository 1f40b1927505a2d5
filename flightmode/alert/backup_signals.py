"""Turns the stewards' backup reports into signals."""

from collections.abc import Sequence
from typing import Final

from flightmode.alert.signal import CUSTOMERS_UNAFFECTED, AlertLevel, AlertSignal
from flightmode.backup.describe_page_damage import describe_page_damage, is_page_check_pending
from flightmode.backup.second_storage_lag import describe_second_storage_lag
from flightmode.backup.verification_schedule import describe_unreadable
from flightmode.backup.wal_gaps import describe_reported_damage
from flightmode.errors import BackupsDamaged, BackupsLate, BackupsUnsound, PagesDamaged, SecondStorageStale
from flightmode.model.backup_archive import BackupReport, RehearsalReport, WalReport
from flightmode.model.damaged_pages import PageReport
from flightmode.model.format_duration import humanize_duration
from flightmode.model.second_storage import SecondStorageReport
from flightmode.model.status import BACKUPS_FAILING_S

_FIRST_S: Final = 3600.0
"""The time that the first backup of a large database may take."""
_NAMING_S: Final = 60.0
"""How long an alarm about damaged pages waits for the nodes to name the table."""


def backup_signals(
    stored: WalReport | None, kept: BackupReport | None, rehearsed: RehearsalReport | None, late_s: float, wall_s: float
) -> tuple[AlertSignal, ...]:
    """Return the signals about the backups, for a cluster that has them configured.

    `late_s` is the highest allowed age of the latest restorable point.
    """
    return (
        *_storage_damage_signals(stored, rehearsed, wall_s),
        *_late_backup_signals(stored, kept, late_s, wall_s),
        *_failed_rehearsal_signals(rehearsed, wall_s),
    )


def second_storage_signals(report: SecondStorageReport | None, wall_s: float) -> tuple[AlertSignal, ...]:
    """Warn of a stale second storage.  A new one gets time for its first copy."""
    if report is None or (text := describe_second_storage_lag(report, wall_s)) is None:
        return ()
    cause, after_s = f"{text[0].upper()}{text[1:]}", _FIRST_S if report.newest_wall_s is None else 0.0
    code, hint = SecondStorageStale.code, SecondStorageStale.hint
    return (AlertSignal(code, "", AlertLevel.WARNING, CUSTOMERS_UNAFFECTED, cause, hint, after_s=after_s),)


def damaged_page_signals(
    kept: BackupReport | None, pages: Sequence[PageReport], wall_s: float
) -> tuple[AlertSignal, ...]:
    """Raise an alarm for damaged pages: they don't heal, and a failing disk makes more of them."""
    text = describe_page_damage(kept, pages, wall_s)
    if text is None:
        return ()
    customers = "Your customers may get errors when they read some of their data."
    cause, code = f"{text[0].upper()}{text[1:]}.", PagesDamaged.code
    after_s = _NAMING_S if is_page_check_pending(kept, pages) else 0.0
    return (AlertSignal(code, "", AlertLevel.ALARM, customers, cause, PagesDamaged.hint, after_s=after_s),)


def _storage_damage_signals(
    stored: WalReport | None, rehearsed: RehearsalReport | None, wall_s: float
) -> tuple[AlertSignal, ...]:
    """Raise an alarm at once (B7): whatever has destroyed one file may be destroying the rest."""
    if (text := describe_reported_damage(stored, wall_s)) is not None:
        cause = f"Some moments can't be restored: {text}."
    elif (text := describe_unreadable(rehearsed, wall_s)) is not None:
        cause = f"A backup no longer counts: {text}."
    else:
        return ()
    return (AlertSignal(BackupsDamaged.code, "", AlertLevel.ALARM, CUSTOMERS_UNAFFECTED, cause, BackupsDamaged.hint),)


def _late_backup_signals(
    stored: WalReport | None, kept: BackupReport | None, late_s: float, wall_s: float
) -> tuple[AlertSignal, ...]:
    """Signal late backups.  This covers a silent steward too, because its last report ages."""
    newest_s = None if stored is None else stored.newest_wall_s
    if newest_s is None:
        cause, after_s = "There is no backup yet", _FIRST_S
    elif wall_s - newest_s > late_s:
        after_s = 0.0
        cause = f"The latest restorable point is {humanize_duration(wall_s - newest_s)} old"
    elif (age_s := _last_good_backup_age_s(kept, wall_s)) > BACKUPS_FAILING_S:
        cause, after_s = f"The last backup that succeeded is {humanize_duration(age_s)} old", 0.0
    else:
        return ()
    problems = [each.problem for each in (stored, kept) if each is not None and each.problem]
    cause = f"{cause}: {problems[0]}" if problems else f"{cause}."
    command = "flightmode backup list"
    level = AlertLevel.WARNING
    return (AlertSignal(BackupsLate.code, "", level, CUSTOMERS_UNAFFECTED, cause, command, after_s=after_s),)


def _last_good_backup_age_s(kept: BackupReport | None, wall_s: float) -> float:
    """Return the age of the last good backup if later ones fail.  The stored WAL hides that."""
    if kept is None or kept.problem is None or not kept.backups:
        return 0.0
    return abs(wall_s - kept.backups[-1].ended_wall_s)


def _failed_rehearsal_signals(rehearsed: RehearsalReport | None, wall_s: float) -> tuple[AlertSignal, ...]:
    results = (
        ("", "of the backups", rehearsed),
        ("second storage", "from the second storage", rehearsed and rehearsed.second),
    )
    code, command, signals = BackupsUnsound.code, "flightmode backup rehearse", []
    for subject, source, last in results:
        if last is not None and last.problem is not None:
            cause = f"A test restore {source} failed {humanize_duration(wall_s - last.wall_s)} ago: {last.problem}"
            signals.append(AlertSignal(code, subject, AlertLevel.WARNING, CUSTOMERS_UNAFFECTED, cause, command))
    return tuple(signals)
