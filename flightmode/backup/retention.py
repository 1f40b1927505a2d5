"""Decide which backups may expire, and describe a backup that has damaged pages.

pgBackRest completes a backup although pages fail their checksums, and only flags it.  Its own
retention counts flagged backups like good ones, so a few of them would replace every good one.
"""

from collections.abc import Sequence

from flightmode.model.archive import Backup, BackupKind, BackupReport


def damaged_label(backups: Sequence[Backup]) -> str | None:
    """Return the label of the newest backup if it has damaged pages.  `backups`: oldest first."""
    return backups[-1].label if backups and backups[-1].damaged else None


def fulls_to_keep(backups: Sequence[Backup], keep_full: int) -> int | None:
    """Return how many of the newest full backups must stay so that `keep_full` good ones do.

    None: nothing may expire, because the newest backup has damaged pages.  A damaged full backup
    stays until the good ones before it expire: a good incremental backup may depend on it.
    """
    if damaged_label(backups) is not None:
        return None
    good = damaged = 0
    for each in reversed(backups):
        if each.kind is BackupKind.FULL and good < keep_full:
            good += not each.damaged
            damaged += each.damaged
    return keep_full + damaged


def damage_text(report: BackupReport | None) -> str | None:
    """Say in one sentence that the newest backup has damaged pages.  None: it has none."""
    if report is None or report.damaged is None:
        return None
    left = "the older backups are kept" if report.backups else "there is no good backup"
    return f"the database has damaged pages, so backup {report.damaged} can't be used; {left}"
