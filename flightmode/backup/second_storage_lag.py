"""Decides whether the second storage is stale."""

from typing import Final

from flightmode.model.backups.second_storage import SecondStorageReport
from flightmode.model.text.format_duration import humanize_duration

_LATE_S: Final = 900.0
_COPY_S: Final = 86400.0
"""The time that the copy of a large database's backups may take."""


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
