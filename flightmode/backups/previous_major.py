"""Completes the archive of the previous major version after an upgrade, and eventually deletes it.

The old primary stops before its last WAL is archived, because clients must not wait for the storage.
Afterwards, each database node uploads what it has of that WAL to the old stanza.  The leader deletes
that stanza once proven backups of the new version have replaced it (B5).  A stanza that a new
passphrase has ended expires in the same way.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final, Protocol

import structlog

from flightmode.backups.port import BackupArchive, read_catalog
from flightmode.backups.retention import mark_missing_segments
from flightmode.backups.rules.lineage import advance_lineage, replace_live_branch
from flightmode.backups.rules.restorable import find_missing_segments, history_file_names
from flightmode.backups.rules.retention import can_expire_old_major
from flightmode.backups.rules.schedule import BackupSchedule, list_unreadable_backups, mark_unreadable
from flightmode.backups.rules.stanzas import list_earlier_stanzas, stanzas_ended_by_upgrade
from flightmode.backups.wal_verification import oldest_needed_segment
from flightmode.errors import StoredFileDiffers
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    REHEARSAL_DUTY,
    BackupCatalog,
    RehearsalReport,
    WalReport,
)
from flightmode.model.backups.stanza import Ancestry, ClusterOrigin, StanzaUpgrade
from flightmode.path_exists import path_exists
from flightmode.postgres.major_upgrade.unarchived_old_wal import OldWal, last_record_end
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.old_version")

OLD_VERSION_DUTY: Final = "old-version"

_EXPIRY_EVERY_S: Final = 6 * 3600.0


class RetiredStanza(BackupArchive, Protocol):
    """A stanza that a major upgrade or a new passphrase has ended."""

    async def delete(self) -> None: ...


class OldVersionDuty:
    """Each database node's duty `old-version`.  Its methods raise ArchiveError and OSError.

    It is idle except after a major upgrade or a new passphrase.
    """

    def __init__(
        self,
        old_wal: OldWal,
        archive: BackupArchive,
        open_retired: Callable[[str], RetiredStanza],
        read_ancestry: Callable[[], Ancestry],
        schedule: BackupSchedule,
    ) -> None:
        """`archive` has the new version's backups, and `open_retired` opens an earlier stanza by its name."""
        self._old_wal = old_wal
        self._archive = archive
        self._open_retired = open_retired
        self._read_ancestry = read_ancestry
        self._schedule = schedule
        self._expiry_checked_wall_s = 0.0

    async def work(self, context: DutyContext) -> None:
        """Archive any WAL that an upgrade has left on this node.  On the leader, also expire old stanzas."""
        if await asyncio.to_thread(self._old_wal.path.exists):
            await self.archive_remaining_wal()
        if context.is_leader and not 0 <= context.wall_s - self._expiry_checked_wall_s < _EXPIRY_EVERY_S:
            self._expiry_checked_wall_s = context.wall_s
            for stanza, successor in list_earlier_stanzas(self._read_ancestry()).items():
                await self._delete_stanza_if_expired(context, stanza, successor)

    async def run_if_upgrade_final(self, work: Callable[[], Awaitable[None]]) -> None:
        """Run `work`, which archives without etcd, unless the cluster may still return to the old version."""
        if not await asyncio.to_thread(self._old_wal.is_upgrade_uncommitted):
            await work()

    async def archive_remaining_wal(self) -> None:
        """Upload the old version's last WAL, record where it ends, and delete it from this node."""
        upgrades = stanzas_ended_by_upgrade(self._read_ancestry())
        if not upgrades:
            # The data directory is being replaced.
            return
        stanza, upgrade = next(iter(upgrades.items()))
        old_archive = self._open_retired(stanza)
        catalog = await read_catalog(old_archive)
        if catalog.contents.complete:
            await self._finalize_old_archive(old_archive, catalog, upgrade)
            _log.info("the WAL from before the upgrade is archived", stanza=stanza)
        await asyncio.to_thread(self._old_wal.remove)

    async def _finalize_old_archive(
        self, old_archive: BackupArchive, catalog: BackupCatalog, upgrade: StanzaUpgrade
    ) -> None:
        """Upload the files that the old stanza lacks, and close its lineage at the upgrade.

        Another node may upload what this one lacks.  A restore proves for itself that it got everything.
        """
        segment_bytes = upgrade.segment_bytes
        end = last_record_end(upgrade)
        lineage = catalog.lineage
        if not lineage.live_branch.closed:
            history = await asyncio.to_thread(self._old_wal.read_history, upgrade.timeline)
            lineage = advance_lineage(lineage, history, upgrade.wall_s, segment_bytes)
        live = replace(lineage.live_branch, until=end, newest_wall_s=upgrade.wall_s, closed=True)

        first_number = oldest_needed_segment(live, catalog, segment_bytes)
        end_number = (end + segment_bytes - 1) // segment_bytes
        for segment in find_missing_segments(live.history, first_number, end_number, segment_bytes, catalog.files):
            # The nodes differ after the last record of the old version, so that part is zeroed.
            valid_bytes = end % segment_bytes if segment.end_lsn(segment_bytes) > end else None
            await self._upload_old_file(old_archive, segment.file_name(segment_bytes), valid_bytes)
        for name in history_file_names(live.history):
            if name not in catalog.files:
                await self._upload_old_file(old_archive, name, None)
        await old_archive.store_lineage(replace_live_branch(lineage, live))

    async def _upload_old_file(self, old_archive: BackupArchive, name: str, valid_bytes: int | None) -> None:
        """Upload one file if this node has it.  With `valid_bytes`, upload a copy with zeros after those."""
        path = self._old_wal.path / name
        if not path_exists(path):
            _log.warning("this node lacks WAL from before the upgrade", segment=name)
            return
        if valid_bytes is not None:
            path = await asyncio.to_thread(self._old_wal.copy_truncated_segment, name, valid_bytes)
        try:
            await old_archive.push_segment(path)
        except StoredFileDiffers as failure:
            _log.error("WAL from before the upgrade can't be stored", why=failure.message)

    async def _delete_stanza_if_expired(self, context: DutyContext, stanza: str, successor: ClusterOrigin) -> None:
        """Delete an ended stanza, with all its backups and WAL, if `can_expire_old_major` allows that."""
        age_s = context.wall_s - (successor.upgrade or successor).wall_s
        wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        if wal_report is None or wal_report.lineage is None:
            return
        rehearsal_report = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        rehearsed_label = None if rehearsal_report is None else rehearsal_report.passed
        contents = mark_unreadable(await self._archive.read_contents(), list_unreadable_backups(rehearsal_report))
        live = wal_report.lineage.live_branch
        if not can_expire_old_major(contents.complete, live, self._schedule, rehearsed_label, age_s):
            return
        old_archive = self._open_retired(stanza)
        old_lineage = await old_archive.read_lineage()
        if old_lineage is None or not (old_lineage.live_branch.closed or successor.sealed_passphrase):
            # Either it is deleted already, or a cluster may still be writing to it.
            return
        # The deletion can't be undone, so check again that the new backups have their WAL.
        live = mark_missing_segments(live, contents, await self._archive.list_segments())
        if can_expire_old_major(contents.complete, live, self._schedule, rehearsed_label, age_s):
            _log.info("the backups from before the upgrade expire", stanza=stanza)
            await old_archive.delete()


async def delete_old_wal(old_wal: OldWal, _: DutyContext) -> None:
    """Delete the old version's WAL.  This is the duty `old-version` of a cluster without backups."""
    await asyncio.to_thread(old_wal.remove)
