"""Keeps a second storage able to restore the cluster on its own (B9).

The leader runs two duties for it, which share a `SecondStorageProgress`:

- `second-storage` (`SecondWalDuty`) uploads WAL straight from pg_wal, and publishes the report.  It
  never touches the first storage.  No slot follows its progress, so a second storage that hangs
  retains no WAL.
- `second-history` (`SecondHistoryDuty`) copies what only the first storage has: each backup, the WAL
  that pg_wal no longer had, and the earlier stanzas.  It also expires the second storage.

pgBackRest can't take two backups at once, so the second storage normally gets only copies.  While the
first storage fails, `SecondStorageBackups` takes the scheduled backups straight to the second.
"""

import math
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

import structlog

from flightmode.backups.base_backup import BackupPriority, BackupSource
from flightmode.backups.port import BackupArchive
from flightmode.backups.previous_major import RetiredStanza
from flightmode.backups.retention import BackupExpiry, mark_missing_segments
from flightmode.backups.rules import second_storage as second_storage_rules
from flightmode.backups.rules.restorable import list_restorable_copies, usable_backups
from flightmode.backups.rules.retention import can_expire_old_major, newest_label_if_damaged
from flightmode.backups.rules.schedule import (
    BackupSchedule,
    list_unreadable_backups,
    list_unreadable_in_second,
    mark_unreadable,
)
from flightmode.backups.rules.stanzas import list_earlier_stanzas
from flightmode.backups.wal_archive import WalArchiveDuty
from flightmode.errors import ArchiveError, ArchiveTaken, FlightmodeError, ProgramMissing, StoredFileDamaged
from flightmode.health.machine_load_history import MachineReadings
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupCatalog,
    BackupKind,
    BackupReport,
    Lineage,
    LineageBranch,
    RehearsalReport,
    RepositoryContents,
    StoredFile,
    WalReport,
)
from flightmode.model.backups.second_storage import SECOND_DUTY, SecondStorageReport
from flightmode.model.backups.stanza import Ancestry
from flightmode.model.backups.stored_files import ExtendedFiles
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.wal.restorable_wal import RestorableWal
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.steward.duty import DutyContext
from flightmode.store import keys
from flightmode.store.port import Delete, Store

_log = structlog.get_logger("steward.second_storage")


SECOND_HISTORY_DUTY: Final = "second-history"

_COMPARE_EVERY_S: Final = 3600.0
"""How often both storages are compared if no report has changed.  Providers count each listing."""
_RETRY_S: Final = 30.0
_CHECK_BACKUP_DUE_EVERY_S: Final = 600.0
"""How often the second storage is listed to decide on a backup of its own."""
_OTHER_CLUSTER_MESSAGE: Final = "the second storage has the backups of another cluster: choose another `path`"


@dataclass(slots=True)
class SecondStorageProgress:
    """The state that the two duties of the second storage share in memory."""

    live: LineageBranch | None = None
    """How far the second storage has the live history, according to its own files."""
    term: int = 0
    """The term in which `live` was seen.  A later term may have left that history."""
    lacks_wal: bool = False
    """Whether it lacks WAL that pg_wal does not have."""
    lacks_history: bool = False
    """Whether it lacks more backups than the newest, for example after it was emptied."""
    has_changed: bool = False
    """Whether files were copied or have expired since it was last listed for `live`."""
    complete_wall_s: float | None = None
    """When the last pass began that copied everything."""
    problem: str | None = None
    backup_problem: str | None = None
    """What is wrong with the backups that go straight to it."""

    def live_branch_in(self, term: int) -> LineageBranch | None:
        """Return `live` if it was seen in this term."""
        return self.live if self.term == term else None


# The duty `second-storage`


@dataclass(slots=True)
class _LineageOnlyReports:
    """Replaces etcd for the inner duty `archive`, which gets only the cluster's lineage and publishes only here."""

    lineage_report: WalReport | None
    published: WalReport | None = None

    async def read_report[T](self, kind: type[T], duty: str) -> T | None:
        return self.lineage_report if isinstance(self.lineage_report, kind) else None

    async def read_request[T](self, kind: type[T], duty: str) -> T | None:
        return None

    async def read_readings(self) -> tuple[MachineReadings, ...]:
        return ()

    async def publish(self, value: object) -> None:
        assert isinstance(value, WalReport)
        self.published = value


class SecondWalDuty:
    """Runs another instance of the duty `archive` on the second storage, and reports on that storage."""

    def __init__(self, archive: WalArchiveDuty, place: str, every_s: float, progress: SecondStorageProgress) -> None:
        """`archive` uploads to the second storage, which `place` names."""
        self._archive = archive
        self._place = place
        self._every_s = every_s
        self._progress = progress
        self._cluster_histories: list[TimelineHistory] = []
        """The histories in the first storage's lineage, as last seen."""

    async def work(self, context: DutyContext) -> None:
        """Run one round: upload new WAL, and publish a `SecondStorageReport`."""
        progress = self._progress
        inner_reports = _LineageOnlyReports(await self._read_cluster_lineage(context))
        report = replace(await _continue_report(context, self._place), archive_every_s=self._every_s)
        # Read this before the listing below, which must have seen every copy that this time vouches for.
        complete_wall_s = progress.complete_wall_s or report.complete_wall_s
        if progress.has_changed:
            progress.has_changed = False
            self._archive.request_audit()
        try:
            await self._archive.work(replace(context, reports=inner_reports))
        except (ArchiveError, ProgramMissing) as failure:
            progress.live = None
            progress.lacks_wal = False
            # Both duties may have met the same error, which is then reported once.
            distinct_problems = dict.fromkeys((str(failure), progress.problem, progress.backup_problem))
            await context.reports.publish(replace(report, problem=_join_problems(distinct_problems)))
            raise
        wal_report = inner_reports.published
        catalog = self._archive.catalog
        if wal_report is None or catalog is None:
            return

        live = catalog.lineage.live_branch
        progress.live = live
        progress.term = context.state.term
        progress.lacks_wal = bool(wal_report.sought)
        usable = usable_backups(live, catalog.contents.complete)
        rehearsal_report = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        backups = mark_unreadable(catalog.contents, list_unreadable_in_second(rehearsal_report)).complete
        copies = list_restorable_copies("the second storage", live, backups)
        copy_problem = progress.problem
        if not copy_problem and progress.lacks_history and complete_wall_s is not None:
            copy_problem = "older backups are being copied from the first storage"
        report = replace(
            report,
            restorable=RestorableWal(wal_report.system_identifier, copies),
            newest_backup=usable[-1].label if usable else None,
            backup_wall_s=usable[-1].ended_wall_s if usable else None,
            newest_wall_s=wal_report.newest_wall_s,
            complete_wall_s=complete_wall_s,
            problem=_join_problems((copy_problem, progress.backup_problem)) or None,
            takes_wal=True,
        )
        await context.reports.publish(report)

    async def _read_cluster_lineage(self, context: DutyContext) -> WalReport | None:
        """Return the first storage's report, without its claims about what is stored.

        It supplies the branches that began and ended while the second storage was unreachable.  It is
        used only if both have the same live history, because a newer lineage would replace the gaps
        that the second storage has recorded.
        """
        first_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        second_catalog = self._archive.catalog
        if first_report is None or first_report.lineage is None or second_catalog is None:
            return None
        histories = [branch.history for branch in first_report.lineage.branches]
        if histories[-1] != second_catalog.lineage.live_branch.history:
            return None
        if histories != self._cluster_histories:
            self._cluster_histories = histories
            self._archive.request_audit()
        return replace(first_report, lineage=second_storage_rules.drop_storage_claims(first_report.lineage), gaps=())


async def report_unusable_storage(place: str, problem: str, context: DutyContext) -> None:
    """Report why this node can't use the second storage at all."""
    await context.reports.publish(replace(await _continue_report(context, place), problem=problem))


async def delete_second_report(store: Store, cluster: str, context: DutyContext) -> None:
    """Delete the report on a second storage that flightmode.toml no longer has."""
    if context.is_leader and await context.reports.read_report(SecondStorageReport, SECOND_DUTY) is not None:
        await store.commit((), (Delete(keys.duty_report(cluster, SECOND_DUTY)),))


async def _continue_report(context: DutyContext, place: str) -> SecondStorageReport:
    """Start this round's report from the last one on the same storage, or else from an empty one."""
    previous = await context.reports.read_report(SecondStorageReport, SECOND_DUTY)
    if previous is None or previous.place != place:
        return SecondStorageReport(context.me, context.wall_s, place, context.wall_s, takes_wal=False)
    return replace(previous, node=context.me, wall_s=context.wall_s, restorable=None, takes_wal=False)


def _join_problems(problems: Iterable[str | None]) -> str:
    """Join the problems that are present into one printable text."""
    return escape_unprintable("; ".join(problem for problem in problems if problem))


# The duty `second-history`


class StanzaTransfer(Protocol):
    """One stanza in both storages.  `pgbackrest/second_storage.py` describes the methods."""

    async def read_first(self) -> BackupCatalog | None: ...

    async def read_second(self) -> BackupCatalog: ...

    async def store_lineage(self, lineage: Lineage) -> None: ...

    async def create_stanza(self) -> None: ...

    async def copy_wal(self, name: str, file: StoredFile, size: int) -> None: ...

    async def copy_backup(self, label: str) -> None: ...


@dataclass(frozen=True, slots=True)
class SecondStorageAccess:
    """The operations that the duty `second-history` needs on the second storage."""

    archive: BackupArchive
    open_transfer: Callable[[str], StanzaTransfer]
    open_ended: Callable[[str], RetiredStanza]
    refuse_same_storage: Callable[[], Awaitable[None]]


@dataclass(slots=True)
class _CopyPass:
    """One comparison of the two storages."""

    wall_s: float
    system_identifier: str | None
    ancestry: Ancestry
    live: LineageBranch | None
    """The live branch, or None if the second storage was not listed in this term.  Nothing expires then."""
    rehearsed_label: str | None
    unreadable_in_first: Collection[str]
    """The backups that can't be read back from the first storage."""
    unreadable_in_either: Collection[str]
    """The backups that can't be read back from one of the storages.  No backup expires in their favour."""
    problems: list[str] = field(default_factory=list)
    """The problems that did not stop the pass, such as a file that could not be copied."""


class SecondHistoryDuty:
    """Copies from the first storage to the second, and expires the second by what it holds itself."""

    def __init__(
        self,
        access: SecondStorageAccess,
        read_ancestry: Callable[[], Ancestry],
        schedule: BackupSchedule,
        progress: SecondStorageProgress,
    ) -> None:
        self._access = access
        self._read_ancestry = read_ancestry
        self._schedule = schedule
        self._progress = progress
        self._expiry = BackupExpiry(access.archive, schedule)
        self._last_inputs: object = None
        self._last_pass_wall_s = 0.0
        self._pause_s = 0.0
        """How long after the start of the last pass the next one is due, if the inputs stay the same."""
        self._consecutive_failures = 0

    async def work(self, context: DutyContext) -> None:
        """Run a pass if the backups or the gaps have changed, or if the pause since the last pass is over."""
        backup_report = await context.reports.read_report(BackupReport, BACKUP_DUTY)
        rehearsal_report = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        progress = self._progress
        is_first_failing = second_storage_rules.is_first_storage_failing(wal_report, backup_report)
        live = progress.live_branch_in(context.state.term)
        inputs = self._summarize_inputs(backup_report, live, is_first_failing=is_first_failing)
        if inputs == self._last_inputs and 0 <= context.wall_s - self._last_pass_wall_s < self._pause_s:
            return
        if inputs != self._last_inputs and live is not None and (live.gaps or progress.lacks_wal):
            progress.problem = progress.problem or "missing WAL is being copied from the first storage"
        self._last_inputs = inputs
        self._last_pass_wall_s = context.wall_s
        # If this pass is cancelled, the next one starts at once.
        self._pause_s = 0.0

        unreadable_in_first = list_unreadable_backups(rehearsal_report)
        copy_pass = _CopyPass(
            context.wall_s,
            context.state.system_identifier,
            self._read_ancestry(),
            live,
            rehearsed_label=second_storage_rules.find_rehearsed_label(rehearsal_report),
            unreadable_in_first=unreadable_in_first,
            unreadable_in_either=(*unreadable_in_first, *list_unreadable_in_second(rehearsal_report)),
        )
        try:
            await self._expire_and_copy(copy_pass, is_first_failing=is_first_failing)
        except (FlightmodeError, OSError) as failure:
            progress.problem = f"the copy from the first storage has stopped: {failure}"
            self._pause_s = _RETRY_S * 2 ** min(self._consecutive_failures, 4)
            self._consecutive_failures += 1
            raise
        self._pause_s = _COMPARE_EVERY_S
        self._consecutive_failures = 0
        progress.problem = copy_pass.problems[0] if copy_pass.problems else None

    def _summarize_inputs(
        self, backup_report: BackupReport | None, live: LineageBranch | None, *, is_first_failing: bool
    ) -> object:
        """Return a value that changes whenever a new pass may have something to do."""
        backup_state = None
        if backup_report is not None:
            backup_state = (backup_report.backups, backup_report.running, backup_report.damaged)
        wal_state = None
        if live is not None:
            wal_state = (live.history, [(gap.begin, gap.end) for gap in live.gaps], self._progress.lacks_wal)
        return (backup_state, wal_state, is_first_failing)

    async def _expire_and_copy(self, copy_pass: _CopyPass, *, is_first_failing: bool) -> None:
        """Expire old backups, and then copy each stanza.  In this order, a full storage gets free space."""
        # This check needs the first storage, and expiry does not.  So while the first fails, expiry goes first.
        if not is_first_failing:
            await self._access.refuse_same_storage()
        expiry_error = None
        try:
            await self._expire_backups(copy_pass)
        except ArchiveError as failure:
            # A storage whose key can't delete must still get new backups.
            expiry_error = failure
        if is_first_failing:
            await self._access.refuse_same_storage()

        earlier_stanzas = list_earlier_stanzas(copy_pass.ancestry)
        for stanza, until_wall_s in second_storage_rules.list_stanzas_to_copy(copy_pass.ancestry).items():
            if stanza not in earlier_stanzas or not await self._is_stanza_outdated(copy_pass, stanza):
                await self._copy_stanza(copy_pass, stanza, until_wall_s)
        self._progress.lacks_history = False
        if not copy_pass.problems:
            self._progress.complete_wall_s = copy_pass.wall_s
        if expiry_error is not None:
            copy_pass.problems.append(f"old backups can't be removed: {expiry_error.message}")

    async def _expire_backups(self, copy_pass: _CopyPass) -> None:
        """Remove the second storage's outdated backups with their WAL, and its outdated stanzas."""
        if copy_pass.live is None:
            return

        async def announce(_: RepositoryContents) -> None:
            self._progress.has_changed = True

        contents = await self._read_second_contents(copy_pass)
        await self._expiry.run(contents, copy_pass.live, copy_pass.rehearsed_label, copy_pass.wall_s, announce)
        for stanza, successor in list_earlier_stanzas(copy_pass.ancestry).items():
            if await self._is_stanza_outdated(copy_pass, stanza):
                old_archive = self._access.open_ended(stanza)
                old_lineage = await old_archive.read_lineage()
                # Delete it only if no cluster can still be writing to it.
                if old_lineage is not None and (old_lineage.live_branch.closed or successor.sealed_passphrase):
                    await old_archive.delete()

    async def _is_stanza_outdated(self, copy_pass: _CopyPass, stanza: str) -> bool:
        """Return whether the second storage's own backups have replaced a stanza that has ended."""
        successor = list_earlier_stanzas(copy_pass.ancestry)[stanza]
        if copy_pass.live is None:
            return False
        contents = await self._read_second_contents(copy_pass)
        age_s = copy_pass.wall_s - (successor.upgrade or successor).wall_s
        live = mark_missing_segments(copy_pass.live, contents, await self._access.archive.list_segments())
        return can_expire_old_major(contents.complete, live, self._schedule, copy_pass.rehearsed_label, age_s)

    async def _read_second_contents(self, copy_pass: _CopyPass) -> RepositoryContents:
        """List the second storage's backups.  Raises ArchiveTaken if they are another cluster's."""
        contents = await self._access.archive.read_contents()
        if contents.system_identifier not in (None, copy_pass.system_identifier):
            raise ArchiveTaken(_OTHER_CLUSTER_MESSAGE)
        return mark_unreadable(contents, copy_pass.unreadable_in_either)

    async def _copy_stanza(self, copy_pass: _CopyPass, stanza: str, until_wall_s: float) -> None:
        """Copy the WAL and the backups of one stanza that the second storage lacks."""
        transfer = self._access.open_transfer(stanza)
        is_live = stanza == copy_pass.ancestry[-1].stanza
        first = await transfer.read_first()
        if is_live and (first is None or first.recorded is None):
            raise ArchiveError("the first storage has no backups of this cluster")
        if first is None:
            return
        if is_live and first.contents.system_identifier != copy_pass.system_identifier:
            raise ArchiveTaken("the first storage has the backups of another cluster")
        first = replace(first, contents=mark_unreadable(first.contents, copy_pass.unreadable_in_first))
        second = await _prepare_stanza(transfer, first, is_ended=not is_live and until_wall_s == math.inf)

        # Don't copy a backup that the second storage would expire again.
        unwanted_labels: set[str] = set()
        if is_live and copy_pass.live is not None:
            second_backups = mark_unreadable(second.contents, copy_pass.unreadable_in_either).complete
            unwanted_labels = second_storage_rules.list_unwanted_backups(
                first.contents.complete, second_backups, copy_pass.live, self._schedule, copy_pass.rehearsed_label
            )
        chains = second_storage_rules.plan_copies(first, second, unwanted_labels, until_wall_s)
        # It is normal that the newest backup has not been copied yet.  Any other is missing history.
        newest_backups = first.contents.complete[-1:] if is_live else ()
        for chain in chains:
            if any(backup not in newest_backups for backup in chain.backups):
                self._progress.lacks_history = True

        # The WAL of a chain goes first, so that the second storage never lists a backup without its WAL.
        segment_bytes = first.contents.segment_bytes
        copied_files: dict[str, StoredFile] = {}
        second_files = ExtendedFiles(second.files, copied_files)  # A view, which grows with `copied_files`.
        for chain in chains:
            for name in chain.files:
                if await _try_copy(copy_pass, transfer.copy_wal(name, first.files[name], segment_bytes)):
                    copied_files[name] = first.files[name]
            self._progress.has_changed = True
            backups = second_storage_rules.choose_whole_backups(
                chain.backups, first.lineage, second_files, segment_bytes
            )
            for backup in backups:
                if not await _try_copy(copy_pass, transfer.copy_backup(backup.label)):
                    # The later backups of the chain build on this one.
                    break
                self._progress.has_changed = True


async def _prepare_stanza(transfer: StanzaTransfer, first: BackupCatalog, *, is_ended: bool) -> BackupCatalog:
    """Create the stanza in the second storage if it is new, and return what it holds there.

    The lineage is stored first.  Afterwards, only the steward that archives a stanza's WAL may change it.
    """
    second = await transfer.read_second()
    if second.contents.system_identifier not in (None, first.contents.system_identifier):
        raise ArchiveTaken(_OTHER_CLUSTER_MESSAGE)
    lineage = second_storage_rules.merge_lineages(first, second)
    if second.recorded is None or (is_ended and lineage != second.recorded):
        await transfer.store_lineage(lineage)
        second = replace(second, recorded=lineage)
    if second.contents.system_identifier is None:
        await transfer.create_stanza()
    return second


async def _try_copy(copy_pass: _CopyPass, copy: Awaitable[None]) -> bool:
    """Run a copy, and return False if its source is damaged.  One damaged file must not hold back the others."""
    try:
        await copy
    except StoredFileDamaged as failure:
        copy_pass.problems.append(failure.message)
        return False
    return True


@dataclass(slots=True)
class SecondStorageBackups:
    """Takes the scheduled backups in the second storage while the first one fails.

    It is a part of the duty `second-history`, so that no copy or expiry runs during such a backup.
    """

    server: BackupSource
    second: BackupArchive
    schedule: BackupSchedule
    priority: BackupPriority
    progress: SecondStorageProgress
    _checked_wall_s: float | None = None
    _was_interrupted: bool = False
    """Whether the last backup has left files that only a full backup cleans up."""

    async def back_up_if_due(self, context: DutyContext) -> None:
        """Take a backup if the first storage fails and one is due.

        A failure is reported and not raised, because the expiry that follows may free some space.
        """
        wal_report = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        backup_report = await context.reports.read_report(BackupReport, BACKUP_DUTY)
        has_backup_problem = backup_report is not None and backup_report.problem is not None
        do_backups_fail = self.priority.does_first_keep_failing and has_backup_problem
        if not (do_backups_fail or second_storage_rules.is_first_storage_failing(wal_report, backup_report)):
            self.progress.backup_problem = None
            return
        pause_s = min(_CHECK_BACKUP_DUE_EVERY_S, self.schedule.every_s / 10)
        if self._checked_wall_s is not None and 0 <= context.wall_s - self._checked_wall_s < pause_s:
            return
        self._checked_wall_s = context.wall_s
        try:
            kind = await self._choose_kind(context, backup_report)
            # If a running retry in the first storage succeeds, its backup will be copied instead.
            if kind is not None and not await self.priority.wait_for_retry():
                await self._back_up(BackupKind.FULL if self._was_interrupted else kind)
        except FlightmodeError as failure:
            _log.warning("a backup to the second storage has failed", why=failure.message)
            self.progress.backup_problem = f"its own backup has failed: {failure.message}"

    async def _choose_kind(self, context: DutyContext, backup_report: BackupReport | None) -> BackupKind | None:
        """Return the kind of backup that is due, or None.  Also note damaged pages in the last backup."""
        written = await self.server.read_wal_position()
        # The cluster may still roll back a major upgrade, and discard the server that it has made.
        if written is None or written.system_identifier != context.state.system_identifier:
            return None
        rehearsal_report = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        contents = await self.second.read_contents()
        second_backups = mark_unreadable(contents, list_unreadable_in_second(rehearsal_report)).complete
        damaged_label = newest_label_if_damaged(second_backups)
        if damaged_label is None:
            self.progress.backup_problem = None
        else:
            self.progress.backup_problem = f"its backup {damaged_label} has found damaged pages in the database"
        live = self.progress.live_branch_in(context.state.term)
        first_backups = () if backup_report is None else backup_report.backups
        return second_storage_rules.choose_direct_backup(
            self.schedule, second_backups, live, first_backups, context.wall_s
        )

    async def _back_up(self, kind: BackupKind) -> None:
        """Take a backup in the second storage, which a backup to the first may interrupt."""

        async def take_backup() -> None:
            await self.second.prepare()
            # A server that was just promoted has to write its timeline into its control file.
            await self.server.checkpoint()
            await self.second.back_up(kind)

        _log.warning("the first storage fails: taking a backup in the second", kind=str(kind))
        self._was_interrupted = True
        if await self.priority.run_until_interrupted(take_backup()):
            self._was_interrupted = False
            self.progress.has_changed = True
