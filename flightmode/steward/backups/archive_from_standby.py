"""Each database node's duty `lend`: archives the WAL that the leader lacks.

A freshly cloned standby has no older WAL.  If it becomes the leader at once, the old leader still
has the unarchived segments (the duty `hold`).
"""

from pathlib import Path
from typing import Final, Protocol

from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, WalReport
from flightmode.postgres.wal.position_and_retention_slot import WalReplayPosition
from flightmode.repository.port import BackupArchive
from flightmode.steward.duty import DutyContext

NAME: Final = "lend"
EVERY_S: Final = 5.0


class StandbyWalSource(Protocol):
    """The WAL operations that this duty needs from the local server."""

    @property
    def wal(self) -> Path: ...

    async def read_replay_position(self) -> WalReplayPosition | None: ...


class StandbyArchiveDuty:
    """Uploads the segments that the leader asks for.  Idle except after such a change of leader."""

    def __init__(self, server: StandbyWalSource, archive: BackupArchive) -> None:
        self._server, self._archive = server, archive

    async def work(self, context: DutyContext) -> None:
        """Run one round.  Raises ArchiveError, PostgresError."""
        stored = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        if context.is_leader or stored is None or not stored.sought:
            return
        replayed = await self._server.read_replay_position()
        if replayed is None:
            return
        size = replayed.segment_bytes
        for each in stored.sought:
            # Only upload replayed segments:
            # a later file may be a recycled one that holds older WAL.
            path = self._server.wal / each.file_name(size)
            if each.end_lsn(size) <= replayed.position and path.exists():
                await self._archive.push_segment(path)
