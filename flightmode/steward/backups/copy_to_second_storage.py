"""The leader's duty `second-history`: copies to the second storage what only the first has.

That is each backup, the WAL that pg_wal no longer had, and the earlier stanzas.  pgBackRest can't
take two backups at once, so it takes one straight to the second storage only while the first fails.
"""

import math
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass, field, replace
from typing import Final, Protocol

from flightmode.backup import second_storage_plan
from flightmode.backup.retention import can_expire_old_major
from flightmode.backup.schedule import BackupSchedule
from flightmode.backup.stanza_naming import list_earlier_stanzas
from flightmode.backup.verification_schedule import list_unreadable_backups, list_unreadable_in_second, mark_unreadable
from flightmode.errors import ArchiveError, ArchiveTaken, FlightmodeError, StoredFileDamaged
from flightmode.model.backups.backup_archive import (
    ARCHIVE_DUTY,
    BACKUP_DUTY,
    REHEARSAL_DUTY,
    BackupCatalog,
    BackupReport,
    Lineage,
    LineageBranch,
    RehearsalReport,
    RepositoryContents,
    StoredFile,
    WalReport,
)
from flightmode.model.backups.stanza import Ancestry
from flightmode.model.backups.stored_files import ExtendedFiles
from flightmode.model.cluster.old_sentences import COPY_STOPPED
from flightmode.repository.port import BackupArchive
from flightmode.steward.backups.archive_pre_upgrade_wal import RetiredStanza
from flightmode.steward.backups.expire import BackupExpiry, mark_missing_segments
from flightmode.steward.duty import DutyContext

NAME: Final = "second-history"
_EVERY_S: Final = 3600.0
"""How often both storages are compared without news.  Providers count each listing."""
_RETRY_S: Final = 30.0


class StanzaTransfer(Protocol):
    """One stanza in both storages.  `repository/copy_stanza.py` describes the methods."""

    async def read_first(self) -> BackupCatalog | None: ...

    async def read_second(self) -> BackupCatalog: ...

    async def store_lineage(self, lineage: Lineage) -> None: ...

    async def create_stanza(self) -> None: ...

    async def copy_wal(self, name: str, file: StoredFile, size: int) -> None: ...

    async def copy_backup(self, label: str) -> None: ...


@dataclass(slots=True)
class SecondStorageProgress:
    """What the two duties of the second storage tell each other."""

    live: LineageBranch | None = None
    """How far the second storage has the live history, by its own files."""
    term: int = 0
    """The term in which `live` was seen.  A later one may have left that history."""
    lacks_wal: bool = False
    """It lacks WAL that pg_wal does not have."""
    lacks_history: bool = False
    """It lacks more backups than the newest, as after it was emptied."""
    has_changed: bool = False
    """Files were copied or have expired since it was last listed for `live`."""
    complete_wall_s: float | None = None
    problem: str | None = None
    backup_problem: str | None = None
    """What is wrong with the backups that go straight to it."""


@dataclass(frozen=True, slots=True)
class SecondStorageAccess:
    """The ways into the second storage."""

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
    """The current branch, or None if the second storage was not listed in this term.  Then nothing expires."""
    rehearsed: str | None
    unreadable: Collection[str]
    """The backups that the first storage can't read back."""
    doubted: Collection[str] = ()
    """Those that either storage can't read back.  No backup expires in their favour."""
    damage: list[str] = field(default_factory=list)
    """Why single files could not be copied."""


class SecondHistoryDuty:
    """Copies, and expires the second storage by what it holds itself."""

    def __init__(
        self,
        access: SecondStorageAccess,
        ancestry: Callable[[], Ancestry],
        schedule: BackupSchedule,
        progress: SecondStorageProgress,
    ) -> None:
        self._access, self._ancestry, self._schedule, self._progress = access, ancestry, schedule, progress
        self._expiry = BackupExpiry(access.archive, schedule)
        self._news: object = None
        self._pause = (0.0, 0.0)
        """When the last pass began, and how long the next one waits without news."""
        self._failures = 0

    async def work(self, context: DutyContext) -> None:
        kept = await context.reports.read_report(BackupReport, BACKUP_DUTY)
        tried = await context.reports.read_report(RehearsalReport, REHEARSAL_DUTY)
        stored = await context.reports.read_report(WalReport, ARCHIVE_DUTY)
        progress, is_alone = self._progress, second_storage_plan.is_first_storage_failing(stored, kept)
        live = progress.live if progress.term == context.state.term else None
        wal = live and (live.history, [(each.begin, each.end) for each in live.gaps], progress.lacks_wal)
        news = (kept and (kept.backups, kept.running, kept.damaged), wal, is_alone)
        if news == self._news and 0 <= context.wall_s - self._pause[0] < self._pause[1]:
            return
        if news != self._news and live is not None and (live.gaps or progress.lacks_wal):
            progress.problem = progress.problem or "missing WAL is being copied from the first storage"
        # A pass that is cancelled leaves no pause.
        self._news, self._pause = news, (context.wall_s, 0.0)
        rehearsed, unreadable = second_storage_plan.find_rehearsed_label(tried), list_unreadable_backups(tried)
        now = _CopyPass(context.wall_s, context.state.system_identifier, self._ancestry(), live, rehearsed, unreadable)
        now.doubted = (*unreadable, *list_unreadable_in_second(tried))
        try:
            await self._copy_and_expire(now, is_alone=is_alone)
        except (FlightmodeError, OSError) as failure:
            progress.problem = f"{COPY_STOPPED}: {failure}"
            self._pause = (context.wall_s, _RETRY_S * 2 ** min(self._failures, 4))
            self._failures += 1
            raise
        self._pause, self._failures = (context.wall_s, _EVERY_S), 0
        progress.problem = next(iter(now.damage), None)

    async def _copy_and_expire(self, now: _CopyPass, *, is_alone: bool) -> None:
        """Expire before the copy, so that a storage that is full gets room.  That needs no first storage."""
        if not is_alone:
            await self._access.refuse_same_storage()
        refusal = None
        try:
            await self._expire_backups(now)
        except ArchiveError as failure:
            # A key that can't delete must still get new backups.
            refusal = failure
        if is_alone:
            await self._access.refuse_same_storage()
        earlier = list_earlier_stanzas(now.ancestry)
        for stanza, until_wall_s in second_storage_plan.list_stanzas_to_copy(now.ancestry).items():
            if stanza not in earlier or not await self._is_stanza_outdated(now, stanza):
                await self._copy_stanza(now, stanza, until_wall_s)
        self._progress.lacks_history = False
        if not now.damage:
            self._progress.complete_wall_s = now.wall_s
        if refusal is not None:
            now.damage.append(f"old backups can't be removed: {refusal.message}")

    async def _copy_stanza(self, now: _CopyPass, stanza: str, until_wall_s: float) -> None:
        transfer, is_live = self._access.open_transfer(stanza), stanza == now.ancestry[-1].stanza
        first = await transfer.read_first()
        if is_live and (first is None or first.recorded is None):
            raise ArchiveError("the first storage has no backups of this cluster")
        if first is None:
            return
        if is_live and first.contents.system_identifier != now.system_identifier:
            raise ArchiveTaken("the first storage has the backups of another cluster")
        first = replace(first, contents=mark_unreadable(first.contents, now.unreadable))
        second = await self._prepare_stanza(transfer, first, is_ended=not is_live and until_wall_s == math.inf)
        expired, live, size = set[str](), now.live, first.contents.segment_bytes
        if is_live and live is not None:
            offered, held = first.contents.complete, mark_unreadable(second.contents, now.doubted).complete
            expired = second_storage_plan.list_unwanted_backups(offered, held, live, self._schedule, now.rehearsed)
        copied: dict[str, StoredFile] = {}
        stored = ExtendedFiles(second.files, copied)
        chains = second_storage_plan.plan_copies(first, second, expired, until_wall_s)
        newest = first.contents.complete[-1:] if is_live else ()
        self._progress.lacks_history |= any(x not in newest for each in chains for x in each.backups)
        for chain in chains:
            for name in chain.files:
                if await _try_copy(now, transfer.copy_wal(name, first.files[name], size)):
                    copied[name] = first.files[name]
            self._progress.has_changed = True
            for backup in second_storage_plan.choose_whole_backups(chain.backups, first.lineage, stored, size):
                if not await _try_copy(now, transfer.copy_backup(backup.label)):
                    break
                self._progress.has_changed = True

    async def _prepare_stanza(self, transfer: StanzaTransfer, first: BackupCatalog, *, is_ended: bool) -> BackupCatalog:
        """Begin the stanza if it is new, and return what it holds.

        The lineage goes first.  Later, only the steward that stores a stanza's WAL may change it.
        """
        second = await transfer.read_second()
        if second.contents.system_identifier not in (None, first.contents.system_identifier):
            raise ArchiveTaken("the second storage has the backups of another cluster: choose another `path`")
        lineage = second_storage_plan.merge_lineages(first, second)
        if second.recorded is None or (is_ended and lineage != second.recorded):
            await transfer.store_lineage(lineage)
            second = replace(second, recorded=lineage)
        if second.contents.system_identifier is None:
            await transfer.create_stanza()
        return second

    async def _expire_backups(self, now: _CopyPass) -> None:
        if (live := now.live) is None:
            return

        async def announce(_: RepositoryContents) -> None:
            self._progress.has_changed = True

        await self._expiry.run(await self._read_held(now), live, now.rehearsed, now.wall_s, announce)
        for stanza, successor in list_earlier_stanzas(now.ancestry).items():
            if await self._is_stanza_outdated(now, stanza):
                old = self._access.open_ended(stanza)
                lineage = await old.read_lineage()
                if lineage is not None and (lineage.live_branch.closed or successor.sealed_passphrase):
                    await old.delete()

    async def _read_held(self, now: _CopyPass) -> RepositoryContents:
        held = await self._access.archive.read_contents()
        if held.system_identifier not in (None, now.system_identifier):
            raise ArchiveTaken("the second storage has the backups of another cluster: choose another `path`")
        return mark_unreadable(held, now.doubted)

    async def _is_stanza_outdated(self, now: _CopyPass, stanza: str) -> bool:
        """Whether the second storage's own backups have replaced a stanza that has ended."""
        live, successor = now.live, list_earlier_stanzas(now.ancestry)[stanza]
        if live is None:
            return False
        held, age_s = await self._read_held(now), now.wall_s - (successor.upgrade or successor).wall_s
        live = mark_missing_segments(live, held, await self._access.archive.list_segments())
        return can_expire_old_major(held.complete, live, self._schedule, now.rehearsed, age_s)


async def _try_copy(now: _CopyPass, copy: Awaitable[None]) -> bool:
    """One damaged file in the first storage must not keep the others from the second."""
    try:
        await copy
    except StoredFileDamaged as failure:
        now.damage.append(failure.message)
        return False
    return True
