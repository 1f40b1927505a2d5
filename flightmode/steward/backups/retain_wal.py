"""The duty `hold`, of each database node: WAL stays here until it is stored.

The next leader stores what this one had not.  It can do so only with WAL that it still has.
"""

from typing import Final, Protocol

from flightmode.model.archive import ARCHIVE_DUTY, WalReport
from flightmode.model.lsn import NOWHERE, Lsn
from flightmode.steward.duty import DutyContext

NAME: Final = "hold"


class Holder(Protocol):
    """What is asked of PostgreSQL: `postgres.archiving.Archiving`."""

    async def hold(self, since: Lsn) -> None: ...

    async def release(self) -> None: ...


class HoldWal:
    """On every database node, for it may lead next."""

    def __init__(self, server: Holder) -> None:
        self._server = server

    async def work(self, context: DutyContext) -> None:
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        if stored is None:
            return
        # A cluster that has gone back to an earlier moment writes these positions once more.
        is_new = stored.term in (0, context.state.term)
        await self._server.hold(stored.until if is_new else NOWHERE)


class ReleaseWal:
    """Without backups nothing is stored, and WAL that is held would only fill the disk."""

    def __init__(self, server: Holder) -> None:
        self._server = server
        self._released = False

    async def work(self, _: DutyContext) -> None:
        if not self._released:
            await self._server.release()
            self._released = True
