"""A standby's duty `rehearsal`: regularly restores the backups and reads all the data.

Only a restore proves that a backup works.  The restored copy has its own server, which archives
nothing and follows no other server.  It is deleted at the end.
"""

import time
from collections.abc import Coroutine
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, Protocol, TypeVar

import structlog

from flightmode.backup.restorable import fitting, on_timeline
from flightmode.errors import ArchiveError, MomentUnreachable, PostgresError, ProgramMissing
from flightmode.model.archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupReport,
    Moment,
    RehearsalReport,
    RehearsalRequest,
    WalReport,
)
from flightmode.postgres.wal.retention import Written
from flightmode.repository.port import Archive
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.rehearsing")

T = TypeVar("T")

_AGAIN_S: Final = 6 * 3600.0
"""The delay after a failed rehearsal."""
_SETTLED_S: Final = 3600.0
"""The age of the first backup at the first rehearsal.  A new cluster has more urgent work."""


class Scratch(Protocol):
    """A directory for restored data, and its temporary server."""

    @property
    def data_dir(self) -> Path: ...

    def check_room(self, needed: int) -> None: ...

    async def make_room(self) -> None: ...

    async def with_room(self, work: Coroutine[Any, Any, T]) -> T: ...

    def check_apart(self, wall_s: float | None) -> None: ...

    async def start(self) -> None: ...

    async def written(self) -> Written: ...

    async def look_through(self) -> None: ...

    async def remove(self) -> None: ...


class Rehearse:
    """Restores the latest state, as the operator would after a loss."""

    def __init__(self, archive: Archive, scratch: Scratch, every_s: float) -> None:
        self._archive = archive
        self._scratch = scratch
        self._every_s = every_s

    async def work(self, context: DutyContext) -> None:
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        kept = await context.reports.report(BackupReport, BACKUP_DUTY)
        before = await context.reports.report(RehearsalReport, REHEARSAL_DUTY)
        if stored is None or stored.newest_wall_s is None or kept is None:
            return
        if fitting(kept.backups, stored.newest_wall_s) is None:
            # Right after the first backup nothing newer than its end is stored.
            return
        carried_out = None if before is None else before.wish
        wish = await context.reports.wish(RehearsalRequest, REHEARSAL_DUTY)
        wanted = wish is not None and wish.id != carried_out
        if not (wanted or self._is_due(context.wall_s, kept, before)):
            return
        size = kept.backups[-1].database_bytes
        done = RehearsalReport(context.me, context.wall_s, stored.newest_wall_s, size)
        done = replace(done, wish=carried_out if wish is None else wish.id)
        _log.info("a rehearsal begins", moment_wall_s=stored.newest_wall_s)
        began_s = time.monotonic()
        try:
            # Clean up before checking the space: a power loss may have left most of a copy.
            await self._scratch.make_room()
            self._scratch.check_room(size)
            await self._scratch.with_room(self._rehearse(stored))
        except (ArchiveError, PostgresError, ProgramMissing, OSError) as failure:
            _log.error("the backups could not be restored", why=str(failure))
            await context.reports.publish(replace(done, problem=str(failure)))
            return
        finally:
            await self._scratch.remove()
        _log.info("the backups were restored and are intact")
        await context.reports.publish(replace(done, took_s=time.monotonic() - began_s))

    def _is_due(self, wall_s: float, kept: BackupReport, before: RehearsalReport | None) -> bool:
        if not self._every_s:
            return False
        if before is None:
            return wall_s - kept.backups[0].ended_wall_s >= min(_SETTLED_S, self._every_s)
        every_s = self._every_s if before.problem is None else min(_AGAIN_S, self._every_s)
        return wall_s - before.wall_s >= every_s

    async def _rehearse(self, stored: WalReport) -> None:
        """Restore all stored WAL, and verify the data.  Raises MomentUnreachable if WAL is missing.

        It uses no target time: PostgreSQL only stops at one if a commit follows,
        and a quiet night has none.
        """
        backups = (await self._archive.contents()).backups
        backup = fitting(on_timeline(await self._archive.history(), backups), stored.newest_wall_s)
        label = None if backup is None else backup.label
        await self._archive.restore(self._scratch.data_dir, Moment(None), label)
        self._scratch.check_apart(None)
        await self._scratch.start()
        found = await self._scratch.written()
        # A record may begin in the last segment and end in one that is not stored yet.
        if found.position + found.segment_bytes < stored.until:
            text = f"the stored log of changes ends at {found.position}, instead of {stored.until}"
            raise MomentUnreachable(text)
        await self._scratch.look_through()
