"""Each database node's duty `hold`: retains WAL until it is archived.

The next leader archives what this one has not, so it must still have that WAL.
"""

from typing import Final, Protocol

from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, WalReport
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.steward.duty import DutyContext

NAME: Final = "hold"


class WalRetentionSlot(Protocol):
    """The slot operations that this duty needs from the local server."""

    async def retain_wal(self, since: Lsn) -> None: ...

    async def release_wal(self) -> None: ...


class RetainWalDuty:
    """Retains the unarchived WAL.  It runs on every database node, because any may lead next."""

    def __init__(self, server: WalRetentionSlot) -> None:
        self._server = server

    async def work(self, context: DutyContext) -> None:
        stored = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        if stored is None:
            return
        # A report of another term may be from before a restore, which reuses WAL positions.
        is_new = stored.term in (0, context.state.term)
        await self._server.retain_wal(stored.until if is_new else NOWHERE)


class ReleaseWalDuty:
    """Drops the slot if there are no backups, because retained WAL would only fill the disk."""

    def __init__(self, server: WalRetentionSlot) -> None:
        self._server = server
        self._released = False

    async def work(self, _: DutyContext) -> None:
        if not self._released:
            await self._server.release_wal()
            self._released = True
