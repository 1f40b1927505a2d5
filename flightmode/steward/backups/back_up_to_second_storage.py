"""Takes the planned backups in the second storage while the first fails.  Otherwise it only gets copies."""

from dataclasses import dataclass
from typing import Final

import structlog

from flightmode.backup.retention import newest_label_if_damaged
from flightmode.backup.schedule import BackupSchedule
from flightmode.backup.second_storage_plan import choose_direct_backup, is_first_storage_failing
from flightmode.backup.verification_schedule import list_unreadable_in_second, mark_unreadable
from flightmode.errors import FlightmodeError
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupKind,
    BackupReport,
    RehearsalReport,
    WalReport,
)
from flightmode.repository.port import BackupArchive
from flightmode.steward.backups.backup_priority import BackupPriority
from flightmode.steward.backups.base_backup import BackupSource
from flightmode.steward.backups.copy_to_second_storage import SecondStorageProgress
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.second_storage")

_LOOK_EVERY_S: Final = 600.0
"""Providers count each listing."""


@dataclass(slots=True)
class SecondStorageBackups:
    """A part of the duty `second-history`, so that no copy or expiry runs beside a backup."""

    server: BackupSource
    second: BackupArchive
    schedule: BackupSchedule
    priority: BackupPriority
    progress: SecondStorageProgress
    _looked_s: float | None = None
    _is_cut_short: bool = False
    """The last backup has left files that only a full one cleans up."""

    async def back_up_if_due(self, context: DutyContext) -> None:
        """A failure is reported and not raised: the expiry that follows may make room."""
        stored = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        kept = await context.reports.read_report(BackupReport, BACKUP_DUTY)
        do_backups_fail = self.priority.does_first_keep_failing and kept is not None and kept.problem is not None
        if not (do_backups_fail or is_first_storage_failing(stored, kept)):
            self.progress.backup_problem = None
            return
        pause_s = min(_LOOK_EVERY_S, self.schedule.every_s / 10)
        if self._looked_s is not None and 0 <= context.wall_s - self._looked_s < pause_s:
            return
        self._looked_s = context.wall_s
        try:
            kind = await self._choose_kind(context, kept)
            if kind is not None and not await self.priority.wait_for_retry():
                await self._back_up(BackupKind.FULL if self._is_cut_short else kind)
        except FlightmodeError as failure:
            _log.warning("a backup to the second storage has failed", why=failure.message)
            self.progress.backup_problem = f"its own backup has failed: {failure.message}"

    async def _choose_kind(self, context: DutyContext, kept: BackupReport | None) -> BackupKind | None:
        written = await self.server.read_wal_position()
        # The cluster may still give up a server that a major upgrade has made.
        if written is None or written.system_identifier != context.state.system_identifier:
            return None
        tried = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        held = mark_unreadable(await self.second.read_contents(), list_unreadable_in_second(tried)).complete
        damaged = newest_label_if_damaged(held)
        self.progress.backup_problem = damaged and f"its backup {damaged} has found damaged pages in the database"
        live = self.progress.live if self.progress.term == context.state.term else None
        return choose_direct_backup(self.schedule, held, live, () if kept is None else kept.backups, context.wall_s)

    async def _back_up(self, kind: BackupKind) -> None:
        async def run() -> None:
            await self.second.prepare()
            # A server that was just promoted has to write its timeline into its control file.
            await self.server.checkpoint()
            await self.second.back_up(kind)

        _log.warning("the first storage fails: taking a backup in the second", kind=str(kind))
        self._is_cut_short = True
        if await self.priority.run_until_interrupted(run()):
            self._is_cut_short, self.progress.has_changed = False, True
