"""Describes damaged pages: which table, on which node, and whether the other node's copy is intact (B7).

There are two sources. A backup verifies the checksums of the pages that it copies, and each node
reports the checksum failures of its PostgreSQL and the result of searching its own files. The text
combines them, because the repair depends on which copy is still sound.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from flightmode.model.backups.backup_archive import BackupReport
from flightmode.model.postgres.damaged_pages import PageReport
from flightmode.model.text.format_duration import humanize_duration
from flightmode.model.text.plural import join_first_names

FAILURE_S: Final = 86400.0
"""How long a checksum failure raises an alarm if no file is damaged."""

_STALE_S: Final = 3600.0
"""An older report is from a node that is gone. It neither raises the alarm nor clears a copy."""
_MAX_NAMES: Final = 3
"""How many damaged relations a sentence names."""


def current_page_reports(reports: Iterable[PageReport | None], wall_s: float) -> tuple[PageReport, ...]:
    """Return the reports that are recent enough to count."""
    return tuple(report for report in reports if report is not None and wall_s - report.wall_s < _STALE_S)


def describe_page_damage(
    backup_report: BackupReport | None, reports: Sequence[PageReport], wall_s: float
) -> str | None:
    """Say what is known of damaged pages, without a final full stop. None: there are none."""
    damaged_backup = None if backup_report is None else backup_report.damaged
    affected = [report for report in reports if report.damaged or _has_recent_failure(report, wall_s)]
    if damaged_backup is None and not affected:
        return None

    text = "the database has damaged pages"
    if backup_report is not None and damaged_backup is not None:
        fallback = "the older backups are kept" if backup_report.backups else "there is no good backup"
        text += f", so backup {damaged_backup} can't be used; {fallback}"
    if affected:
        return ". ".join((text, *_describe_all_nodes(affected, reports, wall_s)))

    # So far, only the backup has seen the damage.
    if reports and all(report.backup == damaged_backup for report in reports):
        return f"{text}. No node has found the damage on its disk since"
    return f"{text}. It is not known yet which table it is, or whether the standby's copy is intact"


def _has_recent_failure(report: PageReport, wall_s: float) -> bool:
    return report.failed_wall_s is not None and wall_s - report.failed_wall_s < FAILURE_S


def _describe_all_nodes(affected: Sequence[PageReport], reports: Sequence[PageReport], wall_s: float) -> Iterator[str]:
    """Yield one sentence for each node, the affected ones first."""
    for index, report in enumerate(affected):
        yield _describe_affected_node(report, wall_s, is_first=index == 0)
    damaged_paths = _damaged_paths(affected)
    for report in reports:
        if report in affected:
            continue
        if damaged_paths and damaged_paths <= set(report.sound):
            yield f"The copy on {report.node} is intact"
        else:
            yield f"It is not known whether the copy on {report.node} is intact"
    if len(reports) == 1:
        yield "It is not known whether the other node's copy is intact"


def _describe_affected_node(report: PageReport, wall_s: float, *, is_first: bool) -> str:
    """Name the node's damaged relations, or else describe its checksum failure."""
    names = sorted({file.name for file in report.damaged})
    if names:
        state = "damaged" if is_first else "damaged too"
        return f"The copy on {report.node} is {state}: {join_first_names(names, _MAX_NAMES)}"
    assert report.failed_wall_s is not None
    age = humanize_duration(max(wall_s - report.failed_wall_s, 0.0))
    has_searched = report.failed_wall_s == report.searched_wall_s
    outcome = "but no file there is damaged now" if has_searched else "and the table is not known yet"
    return f"PostgreSQL on {report.node} read a damaged page {age} ago, {outcome}"


def is_page_check_pending(backup_report: BackupReport | None, reports: Sequence[PageReport]) -> bool:
    """Whether a node has yet to look for the damage, so that the description will soon say more."""
    damaged_backup = None if backup_report is None else backup_report.damaged
    damaged_paths = _damaged_paths(reports)
    for report in reports:
        has_checked_backup = report.backup == damaged_backup
        has_searched = report.failed_wall_s is None or report.failed_wall_s == report.searched_wall_s
        checked_paths = {*report.sound, *_damaged_paths([report])}
        if not (has_checked_backup and has_searched and damaged_paths <= checked_paths):
            return True
    return False


def _damaged_paths(reports: Iterable[PageReport]) -> set[str]:
    paths: set[str] = set()
    for report in reports:
        paths.update(file.path for file in report.damaged)
    return paths
