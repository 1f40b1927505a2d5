"""Reads the reports on what runs out, for the alerts."""

from collections.abc import Sequence

from flightmode.model.resource_limits import LIMITS_DUTY, LimitsReport, files_report_name
from flightmode.steward.duty import DutyReports


async def read_limit_reports(reports: DutyReports, nodes: Sequence[str]) -> tuple[LimitsReport, ...]:
    """Return the reports of the duties `limits` and `files`.  Raises StoreError."""
    names = (LIMITS_DUTY, *map(files_report_name, nodes))
    found = [await reports.read_report(LimitsReport, name) for name in names]
    return tuple(each for each in found if each is not None)
