"""The leader's duty `second-storage`: stores WAL from pg_wal in the second storage, and reports on it.

It runs the duty `archive` once more, and never touches the first storage.  No slot follows its
progress, so a second storage that hangs retains no WAL.  `second-history` fills in what it misses.
"""

from dataclasses import dataclass, replace
from typing import TypeVar

from flightmode.backup.restorable_periods import list_restorable_copies, usable_backups
from flightmode.backup.second_storage_plan import drop_storage_claims
from flightmode.backup.verification_schedule import list_unreadable_in_second, mark_unreadable
from flightmode.errors import ArchiveError, ProgramMissing
from flightmode.health.machine_load_history import MachineReadings
from flightmode.model.backups.backup_archive import ARCHIVE_DUTY, REHEARSAL_DUTY, RehearsalReport, WalReport
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.steward.backups.archive_wal import WalArchiveDuty
from flightmode.steward.backups.copy_to_second_storage import SecondStorageProgress
from flightmode.steward.duty import DutyContext
from flightmode.store import keys
from flightmode.store.port import Delete, Store

T = TypeVar("T")


@dataclass(slots=True)
class _LineageOnlyReports:
    """Shows the inner duty only the cluster's lineage, and keeps its report out of etcd."""

    told: WalReport | None
    published: WalReport | None = None

    async def read_report(self, kind: type[T], duty: str) -> T | None:
        return self.told if isinstance(self.told, kind) else None

    async def read_request(self, kind: type[T], duty: str) -> T | None:
        return None

    async def read_readings(self) -> tuple[MachineReadings, ...]:
        return ()

    async def publish(self, value: object) -> None:
        assert isinstance(value, WalReport)
        self.published = value


class SecondWalDuty:
    """`archive` stores into the second storage, which `place` names."""

    def __init__(self, archive: WalArchiveDuty, place: str, every_s: float, progress: SecondStorageProgress) -> None:
        self._every_s = every_s
        self._archive, self._place, self._progress = archive, place, progress
        self._histories: list[TimelineHistory] = []

    async def _read_cluster_lineage(self, context: DutyContext) -> WalReport | None:
        """Return the first storage's report, for branches that came and went while the second was away.

        Only on the same live history: a newer lineage would replace the gaps of the second's own.
        """
        found, own = await context.reports.read_report(WalReport, ARCHIVE_DUTY), self._archive.catalog
        if found is None or found.lineage is None or own is None:
            return None
        histories = [each.history for each in found.lineage.branches]
        if histories[-1] != own.lineage.live_branch.history:
            return None
        if histories != self._histories:
            self._histories = histories
            self._archive.request_audit()
        return replace(found, lineage=drop_storage_claims(found.lineage), gaps=())

    async def work(self, context: DutyContext) -> None:
        progress, inner = self._progress, _LineageOnlyReports(await self._read_cluster_lineage(context))
        report = replace(await _continue_report(context, self._place), archive_every_s=self._every_s)
        # Read first: the listing below must have seen all that this time claims.
        complete_wall_s = progress.complete_wall_s or report.complete_wall_s
        if progress.has_changed:
            progress.has_changed = False
            self._archive.request_audit()
        try:
            await self._archive.work(replace(context, reports=inner))
        except (ArchiveError, ProgramMissing) as failure:
            progress.live, progress.lacks_wal = None, False
            problem = "; ".join(dict.fromkeys(filter(None, (str(failure), progress.problem, progress.backup_problem))))
            await context.reports.publish(replace(report, problem=escape_unprintable(problem)))
            raise
        stored, catalog = inner.published, self._archive.catalog
        if stored is None or catalog is None:
            return
        live = progress.live = catalog.lineage.live_branch
        progress.term, progress.lacks_wal = context.state.term, bool(stored.sought)
        newest = next(reversed(usable_backups(live, catalog.contents.complete)), None)
        tried = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        held = mark_unreadable(catalog.contents, list_unreadable_in_second(tried)).complete
        copies = list_restorable_copies("the second storage", live, held)
        report = replace(
            report,
            restorable=RestorableWal(stored.system_identifier, copies),
            newest_backup=None if newest is None else newest.label,
            backup_wall_s=None if newest is None else newest.ended_wall_s,
        )
        report = replace(report, newest_wall_s=stored.newest_wall_s, complete_wall_s=complete_wall_s)
        has_lost_history = progress.lacks_history and complete_wall_s is not None
        lack = progress.problem or (
            "older backups are being copied from the first storage" if has_lost_history else None
        )
        lack = "; ".join(filter(None, (lack, progress.backup_problem))) or None
        await context.reports.publish(replace(report, problem=lack and escape_unprintable(lack), takes_wal=True))


async def _continue_report(context: DutyContext, place: str) -> SecondStorageReport:
    """Return the last report on this storage as ours, or else an empty one."""
    report = await context.reports.read_report(SecondStorageReport, SECOND_DUTY)
    if report is None or report.place != place:
        return SecondStorageReport(context.me, context.wall_s, place, context.wall_s, takes_wal=False)
    return replace(report, node=context.me, wall_s=context.wall_s, restorable=None, takes_wal=False)


async def report_unusable_storage(place: str, problem: str, context: DutyContext) -> None:
    """Report why this node can't use the second storage at all."""
    await context.reports.publish(replace(await _continue_report(context, place), problem=problem))


async def delete_second_report(store: Store, cluster: str, context: DutyContext) -> None:
    """Delete the report on a second storage that flightmode.toml no longer has."""
    if context.is_leader and await context.reports.read_report(SecondStorageReport, SECOND_DUTY) is not None:
        await store.commit((), (Delete(keys.duty_report(cluster, SECOND_DUTY)),))
