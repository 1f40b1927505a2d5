"""Each database node's duty `old-version`: completes the backups from before a major upgrade.

The old primary stops before its last WAL is archived, and clients must not wait for the storage.
So each node stores afterwards what it has of that WAL.  Later, the leader expires those backups.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from typing import Final, Protocol

import structlog

from flightmode.backup import gaps
from flightmode.backup.due import Plan
from flightmode.backup.lineage import advanced, with_live
from flightmode.backup.read_back import list_unreadable, mark_unreadable
from flightmode.backup.retention import replaces_old_version
from flightmode.backup.stanzas import ended_by_upgrade, list_ended
from flightmode.errors import StoredDiffers
from flightmode.model.archive import (
    ARCHIVE_DUTY,
    REHEARSAL_DUTY,
    Catalog,
    RehearsalReport,
    WalReport,
)
from flightmode.model.stanza import Ancestry, Birth, Upgraded
from flightmode.postgres.major.old_wal import OldWal, end_of
from flightmode.repository.catalog import read_catalog
from flightmode.repository.port import Archive
from flightmode.steward.backups.audit import first_needed
from flightmode.steward.backups.expire import checked
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.old_version")

NAME: Final = "old-version"
_EXPIRY_EVERY_S: Final = 6 * 3600.0


class Ended(Archive, Protocol):
    """The stanza of an old version."""

    async def delete(self) -> None: ...


async def discard(wal: OldWal, _: DutyContext) -> None:
    """Delete the old WAL, because the cluster has no backups."""
    await asyncio.to_thread(wal.remove)


class OldVersion:
    """Idle except after a major upgrade or a new passphrase.  Raises ArchiveError and OSError."""

    def __init__(
        self,
        wal: OldWal,
        archive: Archive,
        ended: Callable[[str], Ended],
        ancestry: Callable[[], Ancestry],
        plan: Plan,
    ) -> None:
        """`archive` has the new version's backups, and `ended` opens an old version's."""
        self._wal, self._archive, self._ended = wal, archive, ended
        self._ancestry, self._plan = ancestry, plan
        self._looked_s = 0.0

    async def unless_undecided(self, work: Callable[[], Awaitable[None]]) -> None:
        """Do `work` without etcd, unless the cluster may still go back to the old version."""
        if not await asyncio.to_thread(self._wal.is_undecided):
            await work()

    async def work(self, context: DutyContext) -> None:
        if await asyncio.to_thread(self._wal.path.exists):
            await self.complete()
        if context.leads and not 0 <= context.wall_s - self._looked_s < _EXPIRY_EVERY_S:
            self._looked_s = context.wall_s
            for stanza, successor in list_ended(self._ancestry()).items():
                await self._expire(context, stanza, successor)

    async def complete(self) -> None:
        """Store the old version's last WAL, record where it ends, and delete it here."""
        ended = ended_by_upgrade(self._ancestry())
        if not ended:
            # The data directory is being replaced.
            return
        stanza, upgrade = next(iter(ended.items()))
        old = self._ended(stanza)
        catalog = await read_catalog(old)
        if catalog.contents.complete:
            await self._close(old, catalog, upgrade)
            _log.info("the WAL from before the upgrade is archived", stanza=stanza)
        await asyncio.to_thread(self._wal.remove)

    async def _close(self, old: Archive, catalog: Catalog, upgrade: Upgraded) -> None:
        """What this node lacks, another one may store.  A restore proves that it got everything."""
        size, end, lineage = upgrade.segment_bytes, end_of(upgrade), catalog.lineage
        if not lineage.live.closed:
            history = await asyncio.to_thread(self._wal.history, upgrade.timeline)
            lineage = advanced(lineage, history, upgrade.wall_s, size)
        live = replace(lineage.live, until=end, newest_wall_s=upgrade.wall_s, closed=True)
        first, last = first_needed(live, catalog, size), -(-end // size)
        missing = gaps.missing(live.history, first, last, size, catalog.files)
        names = {each.name(size): each.end(size) > end for each in missing}
        names |= {x: False for x in gaps.history_files(live.history) if x not in catalog.files}
        for name, is_last in names.items():
            path = self._wal.path / name
            if not path.exists():
                _log.warning("this node lacks WAL from before the upgrade", segment=name)
                continue
            if is_last:
                path = await asyncio.to_thread(self._wal.cut, name, end % size)
            try:
                await old.push(path)
            except StoredDiffers as failure:
                _log.error("WAL from before the upgrade can't be stored", why=failure.message)
        await old.record(with_live(lineage, live))

    async def _expire(self, context: DutyContext, stanza: str, successor: Birth) -> None:
        """Delete a stanza that a major upgrade or a new passphrase has ended, once it is old."""
        age_s = context.wall_s - (successor.upgrade or successor).wall_s
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        if stored is None or stored.lineage is None:
            return
        tried = await context.reports.report(RehearsalReport, REHEARSAL_DUTY)
        passed = None if tried is None else tried.passed
        contents = mark_unreadable(await self._archive.contents(), list_unreadable(tried))
        may_expire = partial(replaces_old_version, contents.complete, plan=self._plan)
        if not may_expire(stored.lineage.live, rehearsed=passed, age_s=age_s):
            return
        old = self._ended(stanza)
        lineage = await old.lineage()
        if lineage is None or not (lineage.live.closed or successor.sealed_passphrase):
            # It is deleted already, or nothing shows that no cluster writes to it.
            return
        # What expires is gone for good, so look at the new version's WAL again.
        live = checked(stored.lineage.live, contents, await self._archive.segments())
        if may_expire(live, rehearsed=passed, age_s=age_s):
            _log.info("the backups from before the upgrade expire", stanza=stanza)
            await old.delete()
