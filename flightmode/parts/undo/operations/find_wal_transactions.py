"""Finds transactions in the WAL of the primary's history, in pg_wal or else in the backups."""

import asyncio
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from flightmode.backups.pgbackrest.ancestry import read_major_upgrades
from flightmode.backups.port import BackupArchive
from flightmode.backups.rules.restorable import gap_cause_by_segment
from flightmode.errors import ArchiveError, ArchiveUnreachable, BeforeUpgrade, NoSuchTransaction, RequestWrong
from flightmode.model.backups.backup_archive import ArchiveGapCause, BackupCatalog, WalSegment, segment_in_history
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.wal_transaction_summary import TransactionId, TransactionSummary
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.undo.changes.current_names import read_catalogs
from flightmode.parts.undo.changes.ranking import ChangesQuery, TransactionRanking
from flightmode.parts.undo.changes.waldump_parser import CommittedTransaction, TransactionReader, TransactionTally
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.position_and_retention_slot import WalWritePosition
from flightmode.postgres.wal.table_name_history import CatalogHistory, DestructiveEvent
from flightmode.postgres.wal.wal_scan import WalGap, WalScan, copy_segment
from flightmode.process.symlink_safe_path import GuardedPath

_LEAD_S: Final = 60.0
"""Reading begins this much earlier, for open transactions and for the storage's clock."""
_PROGRESS_S: Final = 2.0
_PAUSES_S: Final = (0.5, 2.0)


@dataclass(frozen=True, slots=True)
class UnreadWalPeriod:
    """A period whose transactions may be missing from an answer.  The times are approximate."""

    from_wall_s: float
    to_wall_s: float
    why: str


@dataclass(frozen=True, slots=True)
class ChangesResult:
    """What `flightmode changes` has found."""

    transactions: list[TransactionSummary]
    unread: list[UnreadWalPeriod]
    begins_wall_s: float | None
    """The time of the oldest commit in the WAL, if the question reaches back further."""
    wal_bytes: int
    writers: int = 0
    """How many transactions changed rows, listed or not."""
    unlogged: Sequence[str] = ()
    """The tables whose changed rows can't be seen."""


@dataclass(frozen=True, slots=True)
class FoundTransaction:
    """One transaction, with all that the WAL says about it."""

    committed: CommittedTransaction
    events: list[DestructiveEvent]
    catalogs: CatalogHistory
    begin: Lsn
    """None of its records lies before this LSN."""


class PrimaryWal:
    """The WAL that leads to the primary's present.  It has no abandoned transaction."""

    def __init__(self, config: PostgresConfig, restoring: NodeRestore, written: WalWritePosition) -> None:
        self._config, self._restoring, self.written = config, restoring, written
        self._size = written.segment_bytes
        self._sources: list[tuple[BackupArchive, BackupCatalog]] = []
        """The storages that can be read.  One that stops answering leaves the list."""
        self._is_listed = False
        self._silence: ArchiveError | None = None
        self._times: dict[int, float] = {}
        """For each segment that can be had, a time after its last commit."""

    @classmethod
    async def open(cls, config: PostgresConfig, restoring: NodeRestore) -> PrimaryWal:
        """Look at pg_wal.  Raises RequestWrong unless this machine has the primary."""
        written = await restoring.server.read_wal_position()
        if written is None:
            text = "this machine has a standby: type this command on the primary's machine"
            raise RequestWrong(text, hint="flightmode status")
        wal = cls(config, restoring, written)
        for path in restoring.server.wal.glob("?" * 24):
            try:
                wal._record_segment_time(path.name, path.stat().st_mtime)
            except FileNotFoundError:
                continue
        return wal

    def _record_segment_time(self, name: str, wall_s: float) -> None:
        number = WalSegment.parse(name, self._size).number
        if name == self._segment_name(number) and number * self._size < self.written.position:
            self._times[number] = min(wall_s, self._times.get(number, wall_s))

    def _segment_name(self, number: int) -> str:
        return segment_in_history(self.written.history, number, self._size).file_name(self._size)

    async def _index_archived_wal(self) -> None:
        """List the stored WAL, once.  A recent mistake is found without the storage."""
        if self._is_listed or self._silence is not None:
            return
        try:
            self._sources, self._is_listed = await self._restoring.read_wal_sources(), True
        except ArchiveError as failure:
            self._silence = failure
            return
        for name, file in (each for _, catalog in self._sources for each in catalog.files.items()):
            if file.checksum is not None:
                self._record_segment_time(name, file.wall_s)

    async def _fetch_segment(self, number: int, into: Path) -> str | None:
        name, begin = self._segment_name(number), Lsn(number * self._size)
        source = self._restoring.server.wal / name
        if await asyncio.to_thread(copy_segment, self._config, source, into, begin):
            return None
        await self._index_archived_wal()
        whys = []
        for archive, catalog in tuple(self._sources):
            if (why := await self._fetch_stored_segment(archive, catalog, number, into)) is None:
                return None
            whys.append(why)
        return whys[0] if whys else f"the backups can't be read: {self._silence and self._silence.message}"

    async def _fetch_stored_segment(
        self, archive: BackupArchive, catalog: BackupCatalog, number: int, into: Path
    ) -> str | None:
        name = self._segment_name(number)
        if gap_cause_by_segment(catalog.lineage.live_branch.gaps, self._size).get(number) is ArchiveGapCause.FOREIGN:
            return f"the stored segment {name} is another cluster's"
        if (file := catalog.files.get(name)) is None:
            return f"the segment {name} is not stored"
        pauses_s = list(_PAUSES_S)
        while True:
            try:
                await archive.fetch_segment(name, into, file.checksum)
            except ArchiveError as failure:
                if not pauses_s:
                    self._silence = failure
                    if isinstance(failure, ArchiveUnreachable):
                        self._sources = [each for each in self._sources if each[0] is not archive]
                    return f"the segment {name} can't be read: {failure.message}"
                await asyncio.sleep(pauses_s.pop(0))
            else:
                return None

    async def _scan_segments(
        self,
        first: int,
        end: Lsn,
        catalogs: CatalogHistory,
        take: Callable[[CommittedTransaction, TransactionTally], None],
    ) -> list[WalGap]:
        begin, report, told_s = first * self._size, self._restoring.report, time.monotonic()
        report(f"reading {max((end - begin) / 1e6, 1):.0f} MB of WAL")

        def progress(lsn: Lsn) -> None:
            nonlocal told_s
            if lsn < end and time.monotonic() - told_s >= _PROGRESS_S:
                told_s = time.monotonic()
                report(f"read {(lsn - begin) / 1e6:.0f} of {(end - begin) / 1e6:.0f} MB")

        parent = self._restoring.scratch.room.parent
        with tempfile.TemporaryDirectory(".changes", dir=parent, ignore_cleanup_errors=True) as name:
            durable_file_operations.chown_to_postgres(self._config, GuardedPath(name))
            reader = TransactionReader(catalogs, take)
            scan = WalScan(self._config, GuardedPath(name), self._size, reader, self._fetch_segment, progress)
            await scan.read_segments(first, end)
        return scan.holes

    async def _find_earlier_start(self, first: int, end: Lsn) -> int | None:
        """Return the segment from which to read twice as much.  None: there is no older WAL."""
        wanted = first - max(end // self._size - first, 2)
        if wanted < min(self._times):
            await self._index_archived_wal()
        earlier = max(wanted, min(self._times))
        return earlier if earlier < first else None

    async def _read_catalogs(self) -> CatalogHistory:
        return await read_catalogs(self._config, lambda text: self._restoring.report(Caution(text)))

    async def list_changes(self, question: ChangesQuery) -> ChangesResult:
        """List transactions.  Raises RequestWrong if the question names nothing that is known."""
        lead_s, end = question.since_wall_s - _LEAD_S, self.written.position
        if min(self._times.values()) >= lead_s:
            await self._index_archived_wal()
        older = [number for number, wall_s in self._times.items() if wall_s < lead_s]
        first, catalogs = max(older, default=min(self._times)), await self._read_catalogs()
        while True:
            ranking, times = TransactionRanking(question, catalogs), list[float]()

            def take(
                each: CommittedTransaction,
                tally: TransactionTally,
                into: TransactionRanking = ranking,
                times: list[float] = times,
            ) -> None:
                if not times:
                    times.append(each.wall_s)
                into.consider_commit(each, tally)

            holes = await self._scan_segments(first, end, catalogs, take)
            # A file's time may be wrong.  Only an older commit proves that none was skipped.
            is_late = bool(times) and times[0] >= question.since_wall_s
            is_short = is_late or first * self._size in ranking.needs_before
            if not is_short or (earlier := await self._find_earlier_start(first, end)) is None:
                break
            self._restoring.report("the answer needs older WAL: reading again")
            first = earlier
        unread = [self._gap_to_period(each) for each in holes]
        begins_s = times[0] if times and not older and times[0] > question.since_wall_s else None
        if begins_s is not None and not self._is_listed and self._silence is not None:
            why = f"the backups can't be read: {self._silence.message}"
            unread, begins_s = ([UnreadWalPeriod(question.since_wall_s, begins_s, why), *unread], None)
        unread = [each for each in unread if each.to_wall_s >= lead_s]
        if not unread and not ranking.is_query_target_known():
            raise RequestWrong(_describe_unknown_target(question), hint="flightmode changes")
        found = ranking.list_transactions(self.written.history)
        read = end - first * self._size
        return ChangesResult(found, unread, begins_s, read, ranking.writers, ranking.list_unlogged_tables())

    def _gap_to_period(self, hole: WalGap) -> UnreadWalPeriod:
        times, size = self._times.items(), self._size
        before = [wall_s for number, wall_s in times if number < hole.begin // size]
        after = [wall_s for number, wall_s in times if (number + 1) * size >= hole.end]
        to_s = min(after, default=time.time())
        return UnreadWalPeriod(max(before, default=to_s), to_s, hole.why)

    async def find_transaction(self, wanted: TransactionId) -> FoundTransaction:
        """Read all records of one transaction.  Raises NoSuchTransaction, BeforeUpgrade."""
        lsn, written = wanted.lsn, self.written
        for upgrade in read_major_upgrades(self._config.data_dir)[-1:]:
            if lsn < upgrade.end:
                text = (
                    f"{wanted} is from before the upgrade to PostgreSQL {upgrade.new_major}, and "
                    "can't be undone: restore its tables with `flightmode restore --at --table`"
                )
                raise BeforeUpgrade(text)
        if not wanted.is_in_history(written.history, written.position):
            text = (
                f"{wanted} is not in the history of today's data: check the ID. "
                "A restore in place or a forced failover may also have dropped that transaction"
            )
            raise NoSuchTransaction(text)
        end = Lsn(min(written.position, (lsn // self._size + 3) * self._size))
        first: int | None = lsn // self._size
        catalogs, seen, holes = (await self._read_catalogs(), list[tuple[CommittedTransaction, bool]](), list[WalGap]())

        def take(each: CommittedTransaction, tally: TransactionTally) -> None:
            if each.place.endswith(b"%04X" % (lsn & 0xFFFF)) and each.lsn == lsn:
                seen.append((each, tally.has_whole_transaction(each)))

        while first is not None and not holes:
            holes = [each for each in await self._scan_segments(first, end, catalogs, take) if each.begin <= lsn]
            if not seen:
                why = holes[-1].why if holes else "no transaction commits there: check the ID"
                raise NoSuchTransaction(f"{wanted} can't be found: {why}")
            committed, is_whole = seen[-1]
            if is_whole:
                events = catalogs.list_destructive_events(committed.edits)
                return FoundTransaction(committed, events, catalogs, Lsn(first * self._size))
            first = await self._find_earlier_start(first, end)
        why = holes[-1].why if holes else "it began before the oldest WAL that can be read"
        raise NoSuchTransaction(f"{wanted} can't be read to its beginning: {why}")

    async def find_commit_id(self, xid: int, after: Lsn) -> TransactionId | None:
        """Return the ID of a transaction that has committed since `after`."""
        found = []

        def take(each: CommittedTransaction, _: TransactionTally) -> None:
            if int(each.xids[0]) == xid:
                found.append(TransactionId.from_lsn(self.written.history, each.lsn))

        catalogs = CatalogHistory(self._config.pg_major)
        await self._scan_segments(after // self._size, self.written.position, catalogs, take)
        return found[0] if found else None


def _describe_unknown_target(question: ChangesQuery) -> str:
    if question.table is None:
        return f"there is no database {question.database!r}, and none was dropped in that period"
    where = "" if question.database is None else f" in the database {question.database!r}"
    return f"there is no table {question.table!r}{where}, and none was dropped in that period"
