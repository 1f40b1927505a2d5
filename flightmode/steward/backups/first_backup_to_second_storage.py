"""Takes the first backup of a cluster from backups in the second storage, while the first is gone.

The second storage only gets copies otherwise.  So such a cluster would store nothing at all.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import structlog

from flightmode.errors import ArchiveError
from flightmode.model.backup_archive import ARCHIVE_DUTY, BackupKind, WalReport
from flightmode.model.stanza import Ancestry
from flightmode.repository.port import BackupArchive
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.second_storage")

_AGAIN_S: Final = 600.0
_LOOK_S: Final = 30.0


@dataclass(slots=True)
class SecondStorageStart:
    """It gives up as soon as the first storage works: pgBackRest can't take two backups at once."""

    second: BackupArchive
    ancestry: Callable[[], Ancestry]
    write_to_first: Callable[[], Awaitable[None]]
    """Stores a test file.  Raises ArchiveError."""
    _tried_s: float | None = None

    async def back_up_if_needed(self, context: DutyContext) -> bool:
        """Return whether it has taken a backup.  Raises ArchiveError."""
        stored = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        has_never_worked = stored is not None and stored.problem is not None and stored.place is None
        if not has_never_worked or self.ancestry()[-1].restored_wall_s is None:
            return False
        if self._tried_s is not None and 0 <= context.wall_s - self._tried_s < _AGAIN_S:
            return False
        self._tried_s = context.wall_s
        if (await self.second.read_contents()).usable_backups:
            return False
        _log.warning("the first storage has never worked: taking a backup in the second")
        await self.second.prepare()
        backup = asyncio.create_task(self.second.back_up(BackupKind.FULL))
        try:
            while not (await asyncio.wait({backup}, timeout=_LOOK_S))[0]:
                if await self._does_first_work():
                    return False
            backup.result()
            return True
        finally:
            backup.cancel()
            await asyncio.wait({backup})

    async def _does_first_work(self) -> bool:
        try:
            await self.write_to_first()
        except ArchiveError:
            return False
        return True
