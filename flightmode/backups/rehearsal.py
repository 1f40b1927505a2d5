"""Tests the backups regularly, by restoring the newest moment on a standby and reading all its data.

Only a restore proves that a backup works.  The restored copy has its own server, which archives
nothing and follows no other server, and the copy is deleted at the end.  A restore to an earlier
moment needs the other backups, so each rehearsal also reads some of those back, without a server.

With two storages, `AlternatingRehearsals` lets their rehearsals take turns in one directory.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

import structlog

from flightmode.backups.port import BackupArchive, read_catalog
from flightmode.backups.restore import Recoverer, RestoreSandbox
from flightmode.backups.rules.restorable import describe_wal_damage, gap_cause_by_segment, last_rehearsal
from flightmode.backups.rules.restore_plan import plan_restore
from flightmode.backups.rules.schedule import (
    REHEARSE_AGAIN_S,
    Chain,
    choose_chains_to_verify,
    describe_unreadable,
    is_second_rehearsal_due,
    list_backup_chains,
    record_chain_result,
)
from flightmode.backups.wal_verification import list_needed_segments
from flightmode.errors import ArchiveError, ArchiveUnreachable, PostgresError, ProgramMissing, StoreError
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupCatalog,
    BackupReport,
    Lineage,
    RehearsalReport,
    RehearsalRequest,
    SecondRehearsal,
    WalReport,
)
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.steward.duty import DutyContext

_log = structlog.get_logger("steward.rehearsing")


_REHEARSAL_ERRORS: Final = (ArchiveError, PostgresError, ProgramMissing, OSError)
_LOCAL_DISK_ERRORS: Final = ("No space left on device", "Disk quota exceeded", "Read-only file")
"""Parts of error messages that point to this machine's disk, and not to a backup."""
_FIRST_REHEARSAL_DELAY_S: Final = 3600.0
"""The age of the first backup at the first rehearsal.  A new cluster has more urgent work."""
_POLL_S: Final = 15.0


class RehearsalSandbox(RestoreSandbox, Protocol):
    """A restore's sandbox that can also watch its disk, verify its data, and be removed."""

    async def run_with_disk_guard[T](self, work: Coroutine[Any, Any, T]) -> T: ...

    async def verify_all_data(self) -> None: ...

    async def remove(self) -> None: ...


class RehearsalDuty:
    """A standby's duty `rehearsal`: restores the newest moment from one storage, as after a disaster."""

    def __init__(
        self,
        archive: BackupArchive,
        scratch: RehearsalSandbox,
        every_s: float,
        old_versions: Callable[[], Sequence[BackupArchive]] = tuple,
    ) -> None:
        """`old_versions` returns the archives from before major upgrades."""
        self._archive = archive
        self._scratch = scratch
        self._every_s = every_s
        self._old_versions = old_versions

    async def work(self, context: DutyContext) -> None:
        """Run one round in a cluster with a single storage."""
        previous = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        if previous is not None and previous.second is not None:
            # The second storage is no longer configured, so drop its result.
            await context.reports.publish(replace(previous, second=None))
        else:
            await self.rehearse_if_due(context)

    async def rehearse_if_due(self, context: DutyContext) -> bool:
        """Rehearse and publish the result, if a rehearsal is due or requested.  Return whether it was."""
        wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        backup_report = await context.reports.read_report(BackupReport, BACKUP_DUTY)
        previous = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        if wal_report is None or wal_report.newest_wall_s is None or backup_report is None or not backup_report.backups:
            return False
        answered_id = None if previous is None else previous.wish
        request = await context.reports.read_request(RehearsalRequest, REHEARSAL_DUTY)
        is_requested = request is not None and request.id != answered_id
        if not is_requested:
            last = last_rehearsal(previous, backup_report, wal_report.place)
            if not self._is_due(context.wall_s, backup_report, last):
                return False

        report = RehearsalReport(
            context.me,
            context.wall_s,
            wal_report.newest_wall_s,
            backup_report.backups[-1].database_bytes,
            place=wal_report.place or None,
            wish=answered_id if request is None else request.id,
        )
        if previous is not None:
            is_same_storage = previous.place in (None, report.place)
            read_backs = previous.read if is_same_storage else ()
            report = replace(report, passed=previous.passed, read=read_backs, second=previous.second)
        report = await self.rehearse(report, wal_report.lineage, asked=is_requested)
        await context.reports.publish(report)
        return True

    def _is_due(self, wall_s: float, backup_report: BackupReport, previous: RehearsalReport | None) -> bool:
        """Return whether a scheduled rehearsal is due.  An interval of zero disables the schedule."""
        if previous is None:
            first_backup_age_s = wall_s - backup_report.backups[0].ended_wall_s
            return 0 < min(_FIRST_REHEARSAL_DELAY_S, self._every_s) <= first_backup_age_s
        return self.is_repeat_due(wall_s, previous)

    def is_repeat_due(self, wall_s: float, previous: RehearsalReport) -> bool:
        """Return whether the previous rehearsal is old enough to repeat.  A failed one is repeated sooner."""
        interval_s = self._every_s if previous.problem is None else min(REHEARSE_AGAIN_S, self._every_s)
        return 0 < interval_s <= wall_s - previous.wall_s

    async def rehearse(self, report: RehearsalReport, lineage: Lineage | None, *, asked: bool) -> RehearsalReport:
        """Run a rehearsal, and return `report` with its result.

        Without the cluster's `lineage`, the restore relies on the one in the storage.  If the operator
        has `asked` for the rehearsal, every backup is read back.
        """
        _log.info("a rehearsal begins", place=report.place, moment_wall_s=report.moment_wall_s)
        try:
            report = await self._restore_and_verify(report, lineage, asked=asked)
        finally:
            await self._scratch.remove()
        if report.problem is None:
            _log.info("the backups were restored and are intact", place=report.place)
        else:
            _log.error("the backups could not be restored", place=report.place, why=report.problem)
        return report

    async def _restore_and_verify(
        self, report: RehearsalReport, lineage: Lineage | None, *, asked: bool
    ) -> RehearsalReport:
        """Restore the newest moment, and then read backups back.  The report keeps the first problem."""
        began_s = time.monotonic()
        catalog = None
        try:
            catalog = await read_catalog(self._archive, known=(lineage,))
            passed_label = await self._scratch.run_with_disk_guard(self._test_restore_latest(catalog))
            report = replace(report, passed=passed_label, took_s=time.monotonic() - began_s)
        except _REHEARSAL_ERRORS as failure:
            report = replace(report, problem=str(failure))
        if catalog is None:
            return report

        report, read_back_failure = await self._verify_backup_chains(report, catalog, asked=asked)
        damage = _find_lost_wal(catalog, report.wall_s) or describe_unreadable(report, report.wall_s)
        older_problem = damage or read_back_failure
        if report.problem is None and older_problem is not None:
            error = ArchiveError(f"the newest moment can be restored, but {older_problem}")
            return replace(report, problem=str(error))
        return report

    async def _test_restore_latest(self, catalog: BackupCatalog) -> str:
        """Restore the newest moment, verify the data, and return the label of the full backup.

        Unlike a real restore, it does not fall back to an older backup, because that would hide a fault.
        """
        plan = plan_restore(catalog, None)
        recoverer = Recoverer(self._archive, self._scratch, _log.info)
        restored = await recoverer.recover(replace(plan, backups=plan.backups[:1]))
        await self._scratch.verify_all_data()
        return restored.backup.full_backup_label

    async def _verify_backup_chains(
        self, report: RehearsalReport, catalog: BackupCatalog, *, asked: bool
    ) -> tuple[RehearsalReport, str | None]:
        """Read back the chains whose turn it is.  Return the report, and why the reading stopped early, if it did."""
        try:
            archive_by_chain = await self._locate_backup_chains(catalog)
            chains = list(archive_by_chain)
            # Forget the results of backups that have expired.
            stored_labels = {chain[0].full_backup_label for chain in chains}
            report = replace(report, read=tuple(result for result in report.read if result.full in stored_labels))
            if not asked:
                since_wall_s = report.wall_s - self._every_s / 2
                has_restore_failed = report.problem is not None
                chains = choose_chains_to_verify(chains, report.read, since_wall_s, doubts_newest=has_restore_failed)
            for chain in chains:
                reading = find_unreadable_backup(archive_by_chain[chain], self._scratch, chain)
                unreadable_label = await self._scratch.run_with_disk_guard(reading)
                results = record_chain_result(report.read, chain[0].full_backup_label, unreadable_label, report.wall_s)
                report = replace(report, read=results)
        except _REHEARSAL_ERRORS as failure:
            return report, f"the older backups could not be checked: {failure}"
        return report, None

    async def _locate_backup_chains(self, catalog: BackupCatalog) -> dict[Chain, BackupArchive]:
        """Return each chain of backups with the archive that holds it, those of earlier stanzas first."""
        archive_by_chain = {}
        for old_archive in self._old_versions():
            for chain in list_backup_chains(await old_archive.read_contents()):
                archive_by_chain[chain] = old_archive
        for chain in list_backup_chains(catalog.contents):
            archive_by_chain[chain] = self._archive
        return archive_by_chain


async def find_unreadable_backup(archive: BackupArchive, sandbox: RestoreSandbox, chain: Chain) -> str | None:
    """Restore each backup of a chain over the previous one, and return the label of the first that fails twice.

    Return None if all can be read.  Raises ArchiveError and NoRoomForCopy for a failure that says
    nothing about a backup.
    """
    for backup in chain:
        has_previous_backup = backup is not chain[0]
        # A failed attempt can leave a damaged file that looks complete, so the second one starts over.
        for over_previous in (has_previous_backup, False):
            if not over_previous:
                await sandbox.reset_directories()
                sandbox.check_free_space(backup.database_bytes)
            try:
                await archive.restore(sandbox.data_dir, backup.label, over=over_previous)
                break
            except ArchiveError as failure:
                is_local = any(text in failure.message for text in _LOCAL_DISK_ERRORS)
                if is_local or isinstance(failure, ArchiveUnreachable):
                    raise
                _log.warning("a backup can't be read", label=backup.label, why=failure.message)
            # This raises if the whole storage is failing.
            contents = await archive.read_contents()
            if all(listed.label != backup.label for listed in contents.complete):
                _log.info("that backup has expired meanwhile", label=backup.label)
                return None
        else:
            # Both attempts have failed.
            return backup.label
    return None


def _find_lost_wal(catalog: BackupCatalog, wall_s: float) -> str | None:
    """Describe lost WAL that only a restore to an earlier moment needs (B6), or return None."""
    segment_bytes = catalog.contents.segment_bytes
    description = describe_wal_damage(catalog.lineage, wall_s)
    for branch in catalog.lineage.branches:
        recorded_causes = gap_cause_by_segment(branch.gaps, segment_bytes)
        for segment in list_needed_segments(branch, catalog, segment_bytes):
            name = segment.file_name(segment_bytes)
            if segment.number not in recorded_causes and name not in catalog.files:
                description = f"the segment {name} has disappeared from the backup storage"
    return description


@dataclass(frozen=True, slots=True)
class AlternatingRehearsals:
    """The duty `rehearsal` of a cluster with [backup.second].

    The first storage's rehearsal always has priority.  It interrupts that of the second, which may hang.
    """

    first: RehearsalDuty
    second: RehearsalDuty
    place: str
    """The name of the second storage."""
    every_s: float
    read_request: Callable[[], Awaitable[RehearsalRequest | None]]
    """Reads the newest request from etcd, which the round's own reads can't, because they use one snapshot."""
    look_s: float = _POLL_S
    """How often a rehearsal of the second storage checks whether it must give way."""

    async def work(self, context: DutyContext) -> None:
        """Rehearse the first storage if that is due or requested, and otherwise the second."""
        if await self.first.rehearse_if_due(context):
            return
        first_report = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        storage_report = await context.reports.read_report(SecondStorageReport, SECOND_DUTY)
        if first_report is None or storage_report is None or storage_report.place != self.place:
            return
        if storage_report.complete_wall_s is None:
            # The history is still being copied, so its WAL would seem to have disappeared.
            return
        previous = first_report.second
        if previous is not None and previous.place != self.place:
            previous = None
        # A request that the first storage has answered applies to the second one too.
        answered_id = None if previous is None else previous.wish
        is_requested = first_report.wish != answered_id
        if not (is_requested or is_second_rehearsal_due(first_report, previous, self.every_s, context.wall_s)):
            return

        report = RehearsalReport(context.me, context.wall_s, storage_report.newest_wall_s or 0.0, 0, place=self.place)
        if previous is not None:
            report = replace(report, read=previous.read, passed=previous.passed)
        rehearsal = asyncio.create_task(self.second.rehearse(report, None, asked=is_requested))
        turn_of_first = asyncio.create_task(self._await_turn_of_first(context, first_report))
        try:
            await asyncio.wait((rehearsal, turn_of_first), return_when=asyncio.FIRST_COMPLETED)
        finally:
            rehearsal.cancel()
            turn_of_first.cancel()
            await asyncio.wait((rehearsal, turn_of_first))
        if rehearsal.cancelled():
            # Raise the error of the wait, if it ended with one.
            turn_of_first.result()
            return
        report = rehearsal.result()
        result = SecondRehearsal(
            self.place, report.wall_s, report.took_s, report.problem, first_report.wish, report.read, report.passed
        )
        await context.reports.publish(replace(first_report, second=result))

    async def _await_turn_of_first(self, context: DutyContext, first_report: RehearsalReport) -> None:
        """Return when a rehearsal of the first storage is due or requested."""
        wall_s = context.wall_s
        while True:
            await asyncio.sleep(self.look_s)
            wall_s += self.look_s
            if self.first.is_repeat_due(wall_s, first_report):
                return
            # While etcd is unreachable, nobody can make a request.
            with suppress(StoreError):
                request = await self.read_request()
                if request is not None and request.id != first_report.wish:
                    return
