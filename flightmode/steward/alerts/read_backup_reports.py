"""Reads the reports on backups and damaged pages for the duty `alerts`."""

from collections.abc import Callable, Sequence

from flightmode.alert.backup_signals import backup_signals, damaged_page_signals, second_storage_signals
from flightmode.alert.signal import AlertSignal
from flightmode.backup.describe_page_damage import current_page_reports
from flightmode.model.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupReport,
    RehearsalReport,
    WalReport,
)
from flightmode.model.damaged_pages import PageReport, page_report_name
from flightmode.model.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.steward.duty import DutyReports


async def read_backup_signals(
    reports: DutyReports, nodes: Sequence[str], late_s: float | None, wall_s: Callable[[], float]
) -> tuple[AlertSignal, ...]:
    """Return their signals.  `late_s` is None without backups.  Raises StoreError."""
    found = [await reports.read_report(PageReport, page_report_name(node)) for node in nodes]
    if late_s is None and not any(found):
        return ()
    now_s = wall_s()
    pages = current_page_reports(found, now_s)
    if late_s is None:
        return damaged_page_signals(None, pages, now_s)
    stored = await reports.read_report(WalReport, ARCHIVE_DUTY)
    kept = await reports.read_report(BackupReport, BACKUP_DUTY)
    rehearsed = await reports.read_report(RehearsalReport, REHEARSAL_DUTY)
    second = second_storage_signals(await reports.read_report(SecondStorageReport, SECOND_DUTY), now_s)
    return (*damaged_page_signals(kept, pages, now_s), *backup_signals(stored, kept, rehearsed, late_s, now_s), *second)
