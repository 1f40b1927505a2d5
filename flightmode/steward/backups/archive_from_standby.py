"""Each database node's duty `lend`: archives the WAL that the leader lacks.

A freshly cloned standby has no older WAL.  If it becomes the leader at once, the old leader still
has the unarchived segments (the duty `hold`).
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
    """The WAL operations that this duty needs from the local server."""

    @property
    def wal(self) -> Path: ...

    async def replayed(self) -> Replayed | None: ...


class LendWal:
    """Uploads the segments that the leader asks for.  Idle except after such a change of leader."""

    def __init__(self, server: Server, archive: Archive) -> None:
        self._server, self._archive = server, archive

    async def work(self, context: DutyContext) -> None:
        """Run one round.  Raises ArchiveError, PostgresError."""
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        if context.leads or stored is None or not stored.sought:
            return
        replayed = await self._server.replayed()
        if replayed is None:
            return
        size = replayed.segment_bytes
        for each in stored.sought:
            # Only upload replayed segments:
            # a later file may be a recycled one that holds older WAL.
            path = self._server.wal / each.name(size)
            if each.end(size) <= replayed.position and path.exists():
                await self._archive.push(path)
