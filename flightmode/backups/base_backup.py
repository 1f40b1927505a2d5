"""Takes a base backup when one is due or requested, and then expires the backups that it replaces.

A complete backup is not yet a usable one: the WAL that was written during it must be archived too.
The duty `backups` therefore reports a new backup as running until the duty `archive` has stored that
WAL.  Only then is the backup proven, and only then may older ones expire (B5).

pgBackRest can't take two backups at once, so `BackupPriority` lets a backup to the first storage
interrupt one to the second (B9).
"""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

import structlog

from flightmode.backups.port import BackupArchive
from flightmode.backups.retention import BackupExpiry
from flightmode.backups.rules.restorable import backups_on_timeline, earliest_restore_time, usable_backups
from flightmode.backups.rules.retention import newest_label_if_damaged, outdated_backup_labels
from flightmode.backups.rules.schedule import (
    BackupSchedule,
    due_backup_kind,
    has_backup_after_gaps,
    list_unreadable_backups,
    mark_unreadable,
    spread_checkpoint_wait_s,
)
from flightmode.errors import ArchiveError, BackupCutShort, ProgramMissing
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupKind,
    BackupReport,
    BackupRequest,
    BaseBackup,
    LineageBranch,
    RehearsalReport,
    RepositoryContents,
    WalReport,
)
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.postgres.wal.position_and_retention_slot import WalWritePosition
from flightmode.process.progress import STALL_S
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.backing_up")

HURRY_DUTY: Final = "hurry"

_RETRY_S: Final = 60.0
_LIST_EVERY_S: Final = 3600.0
"""Each listing costs about six requests, and providers count them."""
_RESTORABLE_WAIT_S: Final = 30.0
"""How long a proven backup waits until the first moment after it is restorable too."""
_PERSISTENT_FAILURES: Final = 2
"""After this many failed backups, the first storage counts as failing persistently."""
_EXPIRY_FAILED_PREFIX: Final = "the last backup is complete, but old ones can't be removed: "


class BackupSource(Protocol):
    """The operations that a backup needs from the local server."""

    async def read_wal_position(self) -> WalWritePosition | None: ...

    async def checkpoint(self) -> None: ...

    async def is_backup_waiting(self) -> bool: ...


@dataclass(frozen=True, slots=True)
class _Listing:
    """The stored backups, with the term and the time at which they were listed."""

    term: int
    wall_s: float
    contents: RepositoryContents


@dataclass(frozen=True, slots=True)
class _UnprovenBackup:
    """A complete backup whose WAL may not be archived yet, and the request that it answers."""

    backup: BaseBackup
    request_id: str | None


class BaseBackupDuty:
    """The leader's duty `backups`: takes one backup at a time, and then expires old ones."""

    def __init__(self, server: BackupSource, archive: BackupArchive, schedule: BackupSchedule) -> None:
        self._server = server
        self._archive = archive
        self._schedule = schedule
        self.priority = BackupPriority()
        self._expiry = BackupExpiry(archive, schedule)
        self._listing: _Listing | None = None
        self._unproven: _UnprovenBackup | None = None
        self._unreadable_labels: tuple[str, ...] = ()
        """The backups that the rehearsals could not read."""
        self._was_interrupted = False
        """Whether the last backup was interrupted."""
        self._failed_wall_s = 0.0
        self._is_spreading_checkpoint = False
        """Whether a backup with a spread checkpoint is in progress."""

    async def work(self, context: DutyContext) -> None:
        """Run one round: take a backup if one is due, prove it, expire old ones, and publish a `BackupReport`."""
        wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        if wal_report is None or wal_report.node != context.me:
            # This node has not prepared the repository yet.
            return
        previous = await context.reports.read_report(BackupReport, BACKUP_DUTY)
        if previous is None:
            previous = BackupReport(context.me, context.wall_s)
        if wal_report.problem is not None:
            if previous.running is not None:
                # That backup died with its steward.  Report this, so that nobody waits for it.
                await context.reports.publish(replace(previous, running=None))
            return
        if not self._archive.prepared:
            # The report is from before this steward started.  The duty `archive` is preparing the
            # repository now, and needs the same pgBackRest lock as a backup.
            return
        written = await self._server.read_wal_position()
        live = None if wal_report.lineage is None else wal_report.lineage.live_branch
        if written is None or live is None or live.history != written.history:
            return
        if written.system_identifier != wal_report.system_identifier:
            # The report is from before a major upgrade.
            return

        if self._listing is not None and self._listing.term != context.state.term:
            # Another leader may have changed the repository since.
            self._listing = None
            self._unproven = None
        rehearsal_report = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        self._unreadable_labels = list_unreadable_backups(rehearsal_report)
        if self._listing is not None:
            contents = mark_unreadable(self._listing.contents, self._unreadable_labels)
            self._listing = replace(self._listing, contents=contents)

        report = replace(previous, node=context.me, wall_s=context.wall_s, running=None, hindrance=None)
        if self._unproven is None:
            report = await self._back_up_if_due(context, report, wal_report, written)
        report = await self._confirm_then_expire(context, report, live)
        # A backup that failed in this round was published as running, so even an unchanged report is news.
        if report != replace(previous, wall_s=report.wall_s) or self._failed_wall_s == context.wall_s:
            await context.reports.publish(report)

    def is_awaiting_proof(self, wall_s: float) -> bool:
        """Return whether a backup has just ended, and only waits for the next rounds to prove it."""
        return self._unproven is not None and abs(wall_s - self._unproven.backup.ended_wall_s) <= _RESTORABLE_WAIT_S

    async def checkpoint_if_urgent(self, context: DutyContext) -> None:
        """Finish a spread checkpoint at once if its backup has become urgent.  This is the duty `hurry`."""
        if not self._is_spreading_checkpoint:
            return
        request = await context.reports.read_request(BackupRequest, BACKUP_DUTY)
        backup_report = await context.reports.read_report(BackupReport, BACKUP_DUTY)
        wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        if backup_report is None or wal_report is None:
            return
        is_requested = request is not None and request.id != backup_report.wish
        is_urgent = is_requested or not has_backup_after_gaps(wal_report.gaps, backup_report.backups)
        if is_urgent and await self._server.is_backup_waiting():
            await self._server.checkpoint()

    # Taking a backup

    async def _back_up_if_due(
        self, context: DutyContext, report: BackupReport, wal_report: WalReport, written: WalWritePosition
    ) -> BackupReport:
        """Take a backup if one is due or requested, and return the report with the outcome."""
        request = await context.reports.read_request(BackupRequest, BACKUP_DUTY)
        if request is not None and request.id == report.wish:
            # That request has been answered.
            request = None
        # Decide from the cached listing first.  If a backup seems due, confirm that with a fresh one.
        for fresh in (False, True):
            contents = await self._cached_backup_listing(context, fresh=fresh)
            report = _add_backups_to_report(report, contents, written.history)
            kind = self._choose_backup_kind(contents, written.history, wal_report, request, context.wall_s)
            if kind is None:
                return report
        assert kind is not None
        if await _has_second_newer_chain(context, contents):
            kind = BackupKind.FULL
        await context.reports.publish(replace(report, running=kind))

        follows_interruption = self._was_interrupted
        spread_s = spread_checkpoint_wait_s(self._schedule, report.backups, wal_report.gaps, written.checkpoint_s)
        if request is not None or follows_interruption:
            # Don't spread the checkpoint if the operator is waiting, or if the wait may have broken
            # the last backup.
            spread_s = None
        problem = await self._back_up(context, kind, spread_s, None if request is None else request.id)
        # After one interruption the request stays open.  Any other failure ends it with the error.
        is_first_interruption = self._was_interrupted and not follows_interruption
        if problem is not None and request is not None and not is_first_interruption:
            report = replace(report, wish=request.id)
        return replace(report, problem=problem)

    def _choose_backup_kind(
        self,
        contents: RepositoryContents,
        history: TimelineHistory,
        wal_report: WalReport,
        request: BackupRequest | None,
        wall_s: float,
    ) -> BackupKind | None:
        """Return the kind of backup to take now, or None if none is due or requested."""
        # Damaged backups count here, or the next one would be due at once and fill the storage.
        backups = backups_on_timeline(history, contents.complete)
        kind = due_backup_kind(self._schedule, backups, wal_report.gaps, wall_s)
        if backups and backups[-1].unreadable:
            kind = BackupKind.FULL

        retry_s = _RETRY_S
        if self.priority.is_second_standing_in:
            # Let the backup to the second storage finish.  If it hangs, it delays us by one period at most.
            retry_s = max(_RETRY_S, self._schedule.every_s)
        if request is not None:
            if kind is not BackupKind.FULL:
                kind = request.kind
        elif kind is None or 0 <= wall_s - self._failed_wall_s < retry_s:
            return None

        # An interrupted backup leaves files that only a full backup cleans up.  And an incremental
        # backup builds on the newest stored one, which must not be on an abandoned history.
        is_newest_abandoned = backups[-1:] != contents.complete[-1:]
        if self._was_interrupted or is_newest_abandoned:
            return BackupKind.FULL
        return kind

    async def _back_up(
        self, context: DutyContext, kind: BackupKind, spread_s: float | None, request_id: str | None
    ) -> str | None:
        """Take a backup, and remember it as unproven.  Return why it failed, or None if it succeeded."""
        await self.priority.interrupt_second()
        _log.info("a backup begins", kind=str(kind), spread=spread_s is not None)
        self._is_spreading_checkpoint = spread_s is not None
        try:
            if spread_s is None:
                # A server that was just promoted has to write its timeline into its control file.
                # If that hangs, so does pgBackRest's own checkpoint, and the backup fails with a reason.
                with suppress(TimeoutError):
                    async with asyncio.timeout(STALL_S):
                        await self._server.checkpoint()
            await self.priority.run_first(self._archive.back_up(kind, spread_s))
        except ArchiveError as failure:
            # The backup may be stored after all, if only the last response was lost.
            self._mark_listing_stale()
            self._was_interrupted = isinstance(failure, BackupCutShort)
            self._failed_wall_s = context.wall_s
            if request_id is None:
                self.priority.first_failures += 1
            _log.warning("a backup has failed", kind=str(kind), why=failure.message)
            return str(failure)
        finally:
            self._is_spreading_checkpoint = False
        self._was_interrupted = False
        _log.info("a backup is complete", kind=str(kind))

        try:
            contents = await self._list_backups()
        except ArchiveError as failure:
            self._listing = None
            _log.warning("the new backup can't be checked", why=failure.message)
            return f"the last backup is complete, but it could not be checked: {failure.message}"
        self._listing = _Listing(context.state.term, context.wall_s, contents)
        self._unproven = _UnprovenBackup(contents.complete[-1], request_id)
        return None

    # Proving a backup, and expiring old ones

    async def _confirm_then_expire(
        self, context: DutyContext, report: BackupReport, live: LineageBranch
    ) -> BackupReport:
        """Expire old backups, unless the newest backup still waits for its WAL (B5)."""
        if self._listing is None:
            return report
        unproven = self._unproven
        report = _add_backups_to_report(report, self._listing.contents, live.history)
        if unproven is None:
            return await self._expire_old_backups(context, report, live)

        backup = unproven.backup
        if _is_awaiting_wal(backup, live, context.wall_s):
            return replace(report, running=backup.kind)
        if not backup.damaged and not usable_backups(live, (backup,)):
            report = replace(report, problem="the last backup can't be used: some of its WAL is lost")
        report = await self._expire_old_backups(context, report, live)
        self._unproven = None
        return await self._add_repository_size(replace(report, wish=unproven.request_id or report.wish))

    async def _expire_old_backups(
        self, context: DutyContext, report: BackupReport, live: LineageBranch
    ) -> BackupReport:
        """Remove the outdated backups and their WAL, and return the report with what is left."""
        assert self._listing is not None
        rehearsal_report = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        rehearsed_label = None if rehearsal_report is None else rehearsal_report.passed
        contents = self._listing.contents
        is_pinned = rehearsed_label in outdated_backup_labels(contents.complete, live, self._schedule)
        report = replace(report, pinned=rehearsed_label if is_pinned else None)

        async def announce(remaining: RepositoryContents) -> None:
            # A removal that reports a failure may still have happened, so its backups stay out of the report.
            nonlocal report
            report = _add_backups_to_report(report, remaining, live.history)
            await context.reports.publish(report)

        try:
            remaining = await self._expiry.run(contents, live, rehearsed_label, context.wall_s, announce)
        except ArchiveError as failure:
            self._listing = None
            _log.warning("old backups can't be removed", why=failure.message)
            return replace(report, problem=f"{_EXPIRY_FAILED_PREFIX}{failure.message}")
        if remaining is None:
            return report
        self._listing = _Listing(context.state.term, context.wall_s, remaining)
        if report.problem is not None and report.problem.startswith(_EXPIRY_FAILED_PREFIX):
            report = replace(report, problem=None)
        return _add_backups_to_report(report, remaining, live.history)

    async def _add_repository_size(self, report: BackupReport) -> BackupReport:
        """Add the size of the repository.  A failure is only logged: it is no reason to repeat the backup."""
        try:
            return replace(report, stored_bytes=await self._archive.total_bytes())
        except ArchiveError as failure:
            _log.warning("the backups can't be counted", why=failure.message)
            return report

    # Listing the repository

    async def _cached_backup_listing(self, context: DutyContext, *, fresh: bool) -> RepositoryContents:
        """Return the stored backups, from a listing that is `fresh` or at most an hour old."""
        listing = self._listing
        if not fresh and listing is not None and 0 <= context.wall_s - listing.wall_s <= _LIST_EVERY_S:
            return listing.contents
        try:
            contents = await self._list_backups()
        except (ArchiveError, ProgramMissing) as failure:
            self._mark_listing_stale()
            previous = await context.reports.read_report(BackupReport, BACKUP_DUTY)
            # Don't publish a first report, which would claim that there are no backups.
            if previous is not None:
                report = replace(previous, node=context.me, wall_s=context.wall_s, running=None)
                await context.reports.publish(replace(report, hindrance=str(failure)))
            raise
        self._listing = _Listing(context.state.term, context.wall_s, contents)
        return contents

    async def _list_backups(self) -> RepositoryContents:
        return mark_unreadable(await self._archive.read_contents(), self._unreadable_labels)

    def _mark_listing_stale(self) -> None:
        if self._listing is not None:
            self._listing = replace(self._listing, wall_s=0.0)


async def _has_second_newer_chain(context: DutyContext, contents: RepositoryContents) -> bool:
    """Return whether the second storage has taken newer backups of its own.

    It may then have expired the chain that an incremental backup would continue.
    """
    second_report = await context.reports.read_report(SecondStorageReport, SECOND_DUTY)
    if second_report is None or second_report.newest_backup is None:
        return False
    return all(backup.label < second_report.newest_backup for backup in contents.complete)


def _is_awaiting_wal(backup: BaseBackup, live: LineageBranch, wall_s: float) -> bool:
    """Return whether the duty `archive` has yet to store the WAL of a new backup."""
    if backup.damaged or not backups_on_timeline(live.history, (backup,)):
        return False
    if live.until < backup.stop or live.since > backup.start:
        return True
    is_restorable = (live.newest_wall_s or 0.0) >= earliest_restore_time(backup)
    is_recent = abs(wall_s - backup.ended_wall_s) <= _RESTORABLE_WAIT_S
    return is_recent and not is_restorable


def _add_backups_to_report(
    report: BackupReport, contents: RepositoryContents, history: TimelineHistory
) -> BackupReport:
    """Return the report with the stored backups, divided into those on `history` and the abandoned ones."""
    backups = backups_on_timeline(history, contents.usable_backups)
    return replace(
        report,
        ancestry=contents.ancestry,
        backups=backups,
        abandoned=tuple(backup for backup in contents.usable_backups if backup not in backups),
        damaged=newest_label_if_damaged(contents.complete),
    )


class BackupPriority:
    """Keeps the backups to the two storages from running at once (B9).  One steward's duties share it."""

    def __init__(self) -> None:
        self._first_lock = asyncio.Lock()
        """Held while a backup to the first storage runs."""
        self._second_task: asyncio.Task[None] | None = None
        self.first_failures = 0
        """How many scheduled backups to the first storage have failed since its last complete one."""

    @property
    def does_first_keep_failing(self) -> bool:
        return self.first_failures >= _PERSISTENT_FAILURES

    @property
    def is_second_standing_in(self) -> bool:
        """Whether the first storage's retries must wait, because they would let no backup to the second finish."""
        return self.does_first_keep_failing and self._second_task is not None and not self._second_task.done()

    async def run_first(self, backup: Coroutine[Any, Any, None]) -> None:
        """Run a backup to the first storage.  Raises the backup's error."""
        async with self._first_lock:
            await backup
            self.first_failures = 0

    async def wait_for_retry(self) -> bool:
        """Wait for a running retry in the first storage, and return whether it has succeeded."""
        if not self.does_first_keep_failing:
            return False
        async with self._first_lock:
            return not self.does_first_keep_failing

    async def run_until_interrupted(self, backup: Coroutine[Any, Any, None]) -> bool:
        """Run a backup to the second storage, and return whether it has finished.  Raises the backup's error."""
        task = asyncio.create_task(backup)
        self._second_task = task
        try:
            await asyncio.wait({task})
        finally:
            await self.interrupt_second()
        if task.cancelled():
            return False
        task.result()
        return True

    async def interrupt_second(self) -> None:
        """Cancel a running backup to the second storage, and wait until it has stopped."""
        if self._second_task is not None and self._second_task.cancel():
            await asyncio.wait({self._second_task})
