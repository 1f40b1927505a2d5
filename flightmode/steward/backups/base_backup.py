"""The leader's duty `backups`: takes a backup when one is due, or when the operator asks."""

from dataclasses import replace
from typing import Final, Protocol

import structlog

from flightmode.backup.due import Plan, covered, due, spread
from flightmode.backup.restorable import on_timeline
from flightmode.backup.retention import damaged_label, fulls_to_keep
from flightmode.errors import ArchiveError, BackupCutShort, ProgramMissing
from flightmode.model.archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    BackupKind,
    BackupReport,
    BackupRequest,
    Contents,
    WalReport,
)
from flightmode.model.timeline import History
from flightmode.postgres.wal.retention import Written
from flightmode.repository.port import Archive
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.backing_up")

HURRY: Final = "hurry"
_AGAIN_S: Final = 60.0


class Server(Protocol):
    """The operations that this duty needs from the local server."""

    async def written(self) -> Written | None: ...

    async def checkpoint(self) -> None: ...

    async def backup_waits(self) -> bool: ...


class BackUp:
    """Takes one backup at a time, and then expires old ones."""

    def __init__(self, server: Server, archive: Archive, plan: Plan) -> None:
        self._server = server
        self._archive = archive
        self._plan = plan
        self._cut_short = False
        self._failed_s = 0.0
        self._spreads = False
        """A backup with a spread checkpoint is under way."""

    async def hurry(self, context: DutyContext) -> None:
        """The duty `hurry`: finish a spread checkpoint at once if the backup has become urgent."""
        if not self._spreads:
            return
        wish = await context.reports.wish(BackupRequest, BACKUP_DUTY)
        kept = await context.reports.report(BackupReport, BACKUP_DUTY)
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        if kept is None or stored is None:
            return
        asked = wish is not None and wish.id != kept.wish
        if (asked or not covered(stored.gaps, kept.backups)) and await self._server.backup_waits():
            await self._server.checkpoint()

    async def work(self, context: DutyContext) -> None:
        stored = await context.reports.report(WalReport, ARCHIVE_DUTY)
        if stored is None or stored.node != context.me:
            # This node has not prepared the repository yet.
            return
        before = await context.reports.report(BackupReport, BACKUP_DUTY) or BackupReport(
            context.me, context.wall_s
        )
        if stored.problem is not None:
            if before.running is not None:
                # That backup died with its steward.  Report this, so that nobody waits for it.
                await context.reports.publish(replace(before, running=None))
            return
        if not self._archive.prepared:
            # The report is from before this steward started.  The duty `archive` prepares the
            # repository now, and needs the same lock of pgBackRest as a backup.
            return
        wish = await context.reports.wish(BackupRequest, BACKUP_DUTY)
        if wish is not None and wish.id == before.wish:
            wish = None
        written = await self._server.written()
        if written is None:
            return
        contents = await self._contents(context)
        now = _with_contents(before, contents, written.history)
        now = replace(now, node=context.me, wall_s=context.wall_s, running=None, hindrance=None)
        # Damaged backups count here, or the next one would be due at once and fill the storage.
        made = on_timeline(written.history, contents.complete)
        kind = due(self._plan, made, stored.gaps, context.wall_s)
        if wish is not None:
            asked = (kind, wish.kind)
            kind = BackupKind.FULL if BackupKind.FULL in asked else wish.kind
        elif 0 <= context.wall_s - self._failed_s < _AGAIN_S:
            kind = None
        if kind is not None:
            # An interrupted backup leaves files that only a full backup cleans up.
            kind = BackupKind.FULL if self._cut_short else kind
            await context.reports.publish(replace(now, running=kind))
            was_cut_short = self._cut_short
            spread_s = spread(self._plan, now.backups, stored.gaps, written.checkpoint_s)
            if wish is not None or was_cut_short:
                # Don't spread the checkpoint if the operator waits, or if the wait may have broken
                # the last backup.
                spread_s = None
            now = await self._back_up(context, now, kind, spread_s, written.history)
            # After one interruption the request stays open.
            # After a second, it ends with the error.
            if wish is not None and (was_cut_short or not self._cut_short):
                now = replace(now, wish=wish.id)
        if now != replace(before, wall_s=now.wall_s):
            await context.reports.publish(now)

    async def _contents(self, context: DutyContext) -> Contents:
        """List the backups.

        An idle database uploads no WAL, so only this notices a storage outage.
        """
        try:
            return await self._archive.contents()
        except (ArchiveError, ProgramMissing) as failure:
            before = await context.reports.report(BackupReport, BACKUP_DUTY)
            # A first report would say that there are no backups, and that would stop WAL archiving.
            if before is not None:
                now = replace(before, node=context.me, wall_s=context.wall_s, running=None)
                await context.reports.publish(replace(now, hindrance=str(failure)))
            raise

    async def _back_up(
        self,
        context: DutyContext,
        now: BackupReport,
        kind: BackupKind,
        spread_s: float | None,
        history: History,
    ) -> BackupReport:
        _log.info("a backup begins", kind=str(kind), spread=spread_s is not None)
        self._spreads = spread_s is not None
        try:
            if spread_s is None:
                # A server that was just promoted has to write its timeline into its control file.
                await self._server.checkpoint()
            await self._archive.back_up(kind, spread_s)
        except ArchiveError as failure:
            self._cut_short = isinstance(failure, BackupCutShort)
            self._failed_s = context.wall_s
            _log.warning("a backup has failed", kind=str(kind), why=failure.message)
            return replace(now, problem=str(failure))
        finally:
            self._spreads = False
        self._cut_short = False
        _log.info("a backup is complete", kind=str(kind))
        return await self._with_size(await self._expire(now, history))

    async def _expire(self, now: BackupReport, history: History) -> BackupReport:
        """Check the new backup for damaged pages, and remove old backups only if it has none."""
        try:
            contents = await self._archive.contents()
        except ArchiveError as failure:
            _log.warning("the new backup can't be checked", why=failure.message)
            text = f"the last backup is complete, but it could not be checked: {failure.message}"
            return replace(now, problem=text)
        now = replace(_with_contents(now, contents, history), problem=None)
        keep_full = fulls_to_keep(contents.complete, self._plan.keep_full)
        if keep_full is None:
            _log.error("the backup has damaged pages, so nothing expires", backup=now.damaged)
            return now
        try:
            await self._archive.expire(keep_full)
            return _with_contents(now, await self._archive.contents(), history)
        except ArchiveError as failure:
            _log.warning("old backups can't be removed", why=failure.message)
            text = f"the last backup is complete, but old ones can't be removed: {failure.message}"
            return replace(now, problem=text)

    async def _with_size(self, now: BackupReport) -> BackupReport:
        """Add the size of the repository.  A failure here is no reason to repeat the backup."""
        try:
            return replace(now, stored_bytes=await self._archive.size())
        except ArchiveError as failure:
            _log.warning("the backups can't be counted", why=failure.message)
            return now


def _with_contents(report: BackupReport, contents: Contents, history: History) -> BackupReport:
    backups = on_timeline(history, contents.backups)
    return replace(report, backups=backups, damaged=damaged_label(contents.complete))
