"""Sums up the stewards' reports on the backups, so that commands and alerts judge the same facts."""

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any, Final

from flightmode.backup.describe_page_damage import current_page_reports, describe_page_damage, is_page_check_pending
from flightmode.backup.restorable_periods import last_rehearsal, reported_branches, restorable_spans, usable_backups
from flightmode.backup.verification_schedule import describe_unreadable
from flightmode.backup.wal_gaps import describe_reported_damage
from flightmode.model.backups.backup_archive import BackupReport, RehearsalReport, WalReport
from flightmode.model.backups.second_storage import SecondStorageReport
from flightmode.model.postgres.damaged_pages import PageReport
from flightmode.model.text.format_duration import humanize_duration

_LATE_S: Final = 900.0
_COPY_S: Final = 86400.0
"""The time that the copy of a large database's backups may take."""

_OF_A_BACKUP: Final = ("label", "kind", "began_wall_s", "ended_wall_s", "database_bytes", "stored_bytes")


def summarize_backups(
    stored: WalReport | None,
    report: BackupReport | None,
    tried: RehearsalReport | None,
    second: SecondStorageReport | None,
    pages: Iterable[PageReport | None],
    wall_s: float,
) -> dict[str, Any]:
    """Return the keys of GET /backups that come from these reports.  api/routes/backups.py describes them."""
    ours, others = ((), ()) if report is None else (report.backups, report.abandoned)
    branches = () if stored is None else reported_branches(stored, ours)
    offered = restorable_spans((*others, *ours), branches)
    # An older release finishes a request before the backup's WAL is stored.  The command that
    # waits for it must still see the new backup.
    lineage = None if stored is None else stored.lineage
    backups = ours if lineage is None else usable_backups(lineage.live_branch, ours)
    present = [each.to_wall_s for each in offered if not each.abandoned]
    hindrance = (stored.problem if stored else None) or (report.hindrance if report else None)
    place = None if stored is None else stored.place
    last = last_rehearsal(tried, report, place)
    current = current_page_reports(pages, wall_s)
    return {
        "wall_s": wall_s,
        "newest_wall_s": present[-1] if present else None,
        "spans": [asdict(each) for each in offered],
        "backups": [{key: getattr(each, key) for key in _OF_A_BACKUP} for each in backups],
        "stored_bytes": None if report is None else report.stored_bytes,
        "running": None if report is None or report.running is None else report.running.value,
        "problem": hindrance or (report.problem if report else None),
        "wish": None if report is None else report.wish,
        "rehearsed_wall_s": None if last is None else last.wall_s,
        "rehearsal_took_s": None if last is None else last.took_s,
        "rehearsal_problem": None if tried is None else tried.problem,
        "rehearsal_wish": None if tried is None else tried.wish,
        "heard_wall_s": None if stored is None else stored.wall_s,
        "hindrance": hindrance,
        "damage": describe_page_damage(report, current, wall_s),
        "damaged_backup": None if report is None else report.damaged,
        "wal_damage": describe_reported_damage(stored, wall_s) or describe_unreadable(tried, wall_s),
        "pinned": None if report is None else report.pinned,
        "place": place,
        "second": None if second is None else _summarize_second(second, tried, wall_s),
        # Only the alerts use this key.
        "is_damage_sought": is_page_check_pending(report, current),
    }


def _summarize_second(report: SecondStorageReport, tried: RehearsalReport | None, wall_s: float) -> dict[str, Any]:
    last = tried.second if tried and tried.second and tried.second.place == report.place else None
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
        "rehearsed_wall_s": None if last is None else last.wall_s,
        "rehearsal_took_s": None if last is None else last.took_s,
        "rehearsal_problem": None if last is None else last.problem,
    }


def describe_second_storage_lag(report: SecondStorageReport | None, wall_s: float) -> str | None:
    """Say what the second storage lacks.  None: nothing.  A silent steward counts too, because its report ages."""
    if report is None:
        return None
    if report.newest_wall_s is None:
        text = "the second storage has no backup that can be restored"
    elif (age_s := wall_s - report.newest_wall_s) > _LATE_S + 3 * report.archive_every_s:
        text = f"the latest restorable point in the second storage is {humanize_duration(age_s)} old"
    elif (age_s := wall_s - (report.complete_wall_s or report.since_wall_s)) > _COPY_S:
        text = f"the second storage has lacked files of the first for {humanize_duration(age_s)}"
    else:
        return None
    return text if report.problem is None else f"{text}: {report.problem}"
