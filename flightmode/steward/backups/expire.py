"""Removes the backups that proven newer ones have replaced (B5)."""

from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from typing import Final

import structlog

from flightmode.backup import wal_gaps
from flightmode.backup.restorable_periods import usable_backups
from flightmode.backup.retention import expirable_backup_labels
from flightmode.backup.schedule import BackupSchedule
from flightmode.backup.verification_schedule import mark_unreadable
from flightmode.model.backups.backup_archive import ArchiveGap, LineageBranch, RepositoryContents
from flightmode.repository.port import BackupArchive

_log = structlog.get_logger("steward.expiry")

_AGAIN_S: Final = 3600.0


class BackupExpiry:
    """Expires backups by label.  A try that removes nothing is repeated after an hour."""

    def __init__(self, archive: BackupArchive, plan: BackupSchedule) -> None:
        self._archive, self._plan = archive, plan
        self._tried: tuple[tuple[str, ...], float] = ((), 0.0)

    async def run(
        self,
        contents: RepositoryContents,
        live: LineageBranch,
        rehearsed: str | None,
        wall_s: float,
        announce: Callable[[RepositoryContents], Awaitable[None]],
    ) -> RepositoryContents | None:
        """Expire what is outdated, and return what is left.  None: there was nothing to do.

        `announce` is told beforehand, so that nobody offers a backup that is gone.
        Raises ArchiveError.
        """
        labels = expirable_backup_labels(contents.complete, live, self._plan, rehearsed)
        if not labels or (labels == self._tried[0] and 0 <= wall_s - self._tried[1] < _AGAIN_S):
            return None
        self._tried = (labels, wall_s)
        # The report may be an hour old, and what expires is gone for good.  So look again.
        unreadable = [each.label for each in contents.complete if each.unreadable]
        contents = mark_unreadable(await self._archive.read_contents(), unreadable)
        live = mark_missing_segments(live, contents, await self._archive.list_segments())
        labels = expirable_backup_labels(contents.complete, live, self._plan, rehearsed)
        left = tuple(each for each in contents.complete if each.full_backup_label not in labels)
        if labels:
            await announce(replace(contents, complete=left))
            _log.info("old backups expire", labels=labels)
            await self._archive.expire_backups(labels)
        return replace(contents, complete=left)


def mark_missing_segments(live: LineageBranch, contents: RepositoryContents, stored: Collection[str]) -> LineageBranch:
    """Add a gap for each segment that a backup needs and the listing lacks."""
    size = contents.segment_bytes
    found = (
        ArchiveGap(each.start_lsn(size), each.end_lsn(size), 0.0)
        for backup in usable_backups(live, contents.complete)
        for each in wal_gaps.find_missing_segments(
            live.history, backup.start // size, (backup.stop - 1) // size + 1, size, stored
        )
    )
    return replace(live, gaps=(*live.gaps, *found))
