"""Each database node's duty `hold`: retains WAL until it is archived.

The next leader archives what this one has not, so it must still have that WAL.
"""

from typing import Final, Protocol

from flightmode.model.archive import ARCHIVE_DUTY, WalReport
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.steward.duty import DutyContext

NAME: Final = "hold"


class Holder(Protocol):
    """The slot operations that this duty needs from the local server."""

    async def hold(self, since: Lsn) -> None: ...

    async def release(self) -> None: ...


class HoldWal:
    """Retains the unarchived WAL.  It runs on every database node, because any may lead next."""

    def __init__(self, server: Holder) -> None:
        self._server = server

    async def work(self, context: DutyContext) -> None:
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        if stored is None:
            return
        # A report of another term may be from before a restore, which reuses WAL positions.
        is_new = stored.term in (0, context.state.term)
        await self._server.hold(stored.until if is_new else NOWHERE)


class ReleaseWal:
    """Drops the slot if there are no backups, because retained WAL would only fill the disk."""

    def __init__(self, server: Holder) -> None:
        self._server = server
        self._released = False

    async def work(self, _: DutyContext) -> None:
        if not self._released:
            await self._server.release()
            self._released = True
