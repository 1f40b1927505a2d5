"""The duty `lend`, of each database node: store the WAL that the leader lacks.

A standby that was just copied has no WAL from before.  If it leads at once, the old leader still
has what was not stored (`holding.py`).
"""

from pathlib import Path
from typing import Final, Protocol

from flightmode.model.archive import ARCHIVE_DUTY, WalReport
from flightmode.postgres.wal.retention import Replayed
from flightmode.repository.port import Archive
from flightmode.steward.duty import DutyContext

NAME: Final = "lend"
EVERY_S: Final = 5.0


class Server(Protocol):
    """What is asked of PostgreSQL: `postgres.archiving.Archiving`."""

    @property
    def wal(self) -> Path: ...

    async def replayed(self) -> Replayed | None: ...


class LendWal:
    """Idle, but for the minutes after such a change of leaders."""

    def __init__(self, server: Server, archive: Archive) -> None:
        self._server, self._archive = server, archive

    async def work(self, context: DutyContext) -> None:
        """Raises ArchiveError, PostgresError."""
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        if context.leads or stored is None or not stored.sought:
            return
        replayed = await self._server.replayed()
        if replayed is None:
            return
        size = replayed.segment_bytes
        for each in stored.sought:
            # A file of that name may be one that waits to be written: it has older WAL in it.
            path = self._server.wal / each.name(size)
            if each.end(size) <= replayed.position and path.exists():
                await self._archive.push(path)
