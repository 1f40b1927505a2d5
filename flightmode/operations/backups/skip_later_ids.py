"""Keeps restored sequences from handing out an ID that was given out after the restored moment.

Such an ID may live on in a token, a URL or another system, and would then name another person's row.  Every
restore that clients will write to asks `LaterIds`.  It reads the WAL that the restore leaves behind, which also
knows the sequences that were dropped or set back since, and the sequences of a primary on this machine.
Only the restored copy is changed, before any client can reach it.  So an interruption can't skip the step.
"""

import asyncio
import os
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final, Self

from flightmode.backups.rules.later_wal import (
    HistoryEnd,
    find_first_unshared_lsn,
    find_oldest_stored_lsn,
    list_later_histories,
)
from flightmode.backups.rules.lineage import keeps_commits
from flightmode.errors import NoRoomForCopy, PostgresCommandFailed, PostgresError, ProgramMissing, WitnessWalUnavailable
from flightmode.model.backups.backup_archive import AT_ONCE, segment_in_history
from flightmode.model.text.plural import format_count
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.operations.backups.continue_with_witness import WitnessWalSource
from flightmode.operations.backups.fetch_later_wal import LaterWal, find_local_wal_end, list_old_data
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.postgres.restore import sequence_files
from flightmode.postgres.restore.scratch_server import ScratchServer
from flightmode.postgres.restore.sequence_files import StoredSequence
from flightmode.postgres.restore.tables import TableRestorePlan
from flightmode.postgres.restore.tables.advance_sequences import SequencePosition
from flightmode.postgres.restore.used_ids import UsedIds, list_logged_ids, list_stored_ids, plan_sequence_values
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.non_utf8_names import list_databases
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.position_and_retention_slot import LocalWal, WalWritePosition
from flightmode.postgres.wal.sequence_records import SequenceReader
from flightmode.postgres.wal.table_name_history import CLASS, CatalogHistory
from flightmode.postgres.wal.wal_scan import WalScan

_PROGRESS_S: Final = 10.0


@dataclass(frozen=True, slots=True)
class _HistoryReading:
    """The reading of one history, which can continue while a primary adds to it."""

    wal: LaterWal
    history: TimelineHistory
    reader: SequenceReader
    programs: PostgresConfig
    segment_bytes: int


@dataclass(slots=True)
class LaterIds:
    """What is known of the IDs after the moment of one restored copy.  Raises ArchiveError and PostgresError."""

    scratch: ScratchServer
    report: Report
    restored: WalWritePosition
    positions: dict[StoredSequence, SequencePosition]
    """The sequences of the restored copy."""
    _readings: list[_HistoryReading] = field(default_factory=list)
    _live_sequences: list[StoredSequence] = field(default_factory=list)
    _stored_ids: list[UsedIds] = field(default_factory=list)
    _unreadable: set[str] = field(default_factory=set)
    """The databases of the primary whose sequences can't be listed."""

    @classmethod
    async def open(cls, scratch: ScratchServer, report: Report) -> Self:
        """Read the sequences of the running copy."""
        sequences = await repair_unlogged_sequences(scratch, report)
        positions = await sequence_files.read_positions(scratch.config, sequences)
        return cls(scratch, report, await scratch.read_wal_position(), positions)

    @property
    def _fork(self) -> HistoryEnd:
        """The history that the copy has replayed, and where it has left it."""
        switch = self.restored.history.ancestors[-1]
        return self.restored.history.truncate_at(switch.timeline), switch.end

    # Reading

    async def read_own_stanza(
        self, wal: LaterWal, wall_s: float | None, written: WalWritePosition | None, witness: WitnessWalSource | None
    ) -> None:
        """Read the WAL after the target, in the stanza of the restore.  `written` is that of its primary."""
        if written is not None and keeps_commits(self._fork[0], written.history):
            histories = [(written.history, written.position)]
        else:
            histories = list_later_histories([catalog for _, catalog in await wal.list_sources()], wall_s)
            histories = await asyncio.to_thread(self._add_old_data, histories, wal)
            if written is not None:
                histories = _extend_histories(histories, (written.history, written.position))
        try:
            if written is None and witness is not None:
                histories = await self._add_witness(histories, wal, witness)
            known = [self._fork]
            for history, end in histories:
                begin = find_first_unshared_lsn(history, known)
                catalogs = CatalogHistory(self.scratch.config.pg_major)
                if (history, end) == histories[0]:
                    await asyncio.to_thread(self._load_restored_catalogs, catalogs)
                reader = SequenceReader(catalogs, begin)
                reading = _HistoryReading(wal, history, reader, self.scratch.config, self.restored.segment_bytes)
                await self._begin_reading(reading, end)
                known.append((history, end))
        finally:
            if witness is not None:
                witness.remove_fetched()

    async def read_later_stanza(self, wal: LaterWal, written: WalWritePosition | None) -> None:
        """Read all WAL of a stanza that has begun after the target."""
        catalogs = [catalog for _, catalog in await wal.list_sources()]
        contents = next((catalog.contents for catalog in catalogs if catalog.contents.complete), None)
        if contents is None:
            return
        try:
            programs = self.scratch.config_for_major(contents.pg_major or self.scratch.own_major)
        except ProgramMissing as failure:
            self.report_unread(failure.message)
            return
        histories = list_later_histories(catalogs, 0.0)
        if written is not None:
            histories = _extend_histories(histories, (written.history, written.position))
        oldest = find_oldest_stored_lsn(catalogs)
        for index, (history, end) in enumerate(histories):
            begin = max(oldest, find_first_unshared_lsn(history, histories[:index]))
            reader = SequenceReader(CatalogHistory(programs.pg_major), begin)
            await self._begin_reading(_HistoryReading(wal, history, reader, programs, contents.segment_bytes), end)

    async def read_live_sequences(self, primary: PostgresConfig) -> None:
        """Read the sequences of the running primary.  They know more than a WAL with gaps, and may be unlogged."""
        self._live_sequences = await _list_sequences(primary, "on the primary", self.report, self._unreadable)
        await self._read_live_files(primary)

    async def catch_up(self) -> None:
        """Read what the primary has written since, so that little is left to read after its stop."""
        if not self.positions:
            return
        reading = self._readings[-1]
        primary = reading.wal.primary
        written = None if primary is None else await LocalWal(primary).read_wal_position()
        if primary is None or written is None or written.history != reading.history:
            raise PostgresError("this node's PostgreSQL has not stayed the primary: try again", changed_nothing=True)
        await self._read_until(reading, written.position)
        await self.read_live_sequences(primary)

    async def read_stopped_primary(self) -> None:
        """Read the rest, after `catch_up` and the primary's stop."""
        if not self.positions:
            return
        reading = self._readings[-1]
        primary = reading.wal.primary
        assert primary is not None
        end = await asyncio.to_thread(find_local_wal_end, primary, reading.history, reading.segment_bytes)
        await self._read_until(reading, end)
        await self._read_live_files(primary)

    def report_unread(self, why: str) -> None:
        """Say that some of the later WAL is not to be had."""
        self.report(_build_caution("some WAL after that moment", why))

    async def _read_live_files(self, primary: PostgresConfig) -> None:
        self._stored_ids += list_stored_ids(await sequence_files.read_positions(primary, self._live_sequences))

    def _add_old_data(self, histories: list[HistoryEnd], wal: LaterWal) -> list[HistoryEnd]:
        wal.old_data = list_old_data(self.scratch.own_config, self.restored.system_identifier)
        size = self.restored.segment_bytes
        return [
            (history, max([end, *(find_local_wal_end(server, history, size) for server in wal.old_data)]))
            for history, end in histories
        ]

    async def _add_witness(
        self, histories: list[HistoryEnd], wal: LaterWal, witness: WitnessWalSource
    ) -> list[HistoryEnd]:
        live_history, stored_end = histories[-1]
        # A failover that only the witness knows may have forked before the end of the stored WAL.
        begin = Lsn(max(stored_end - AT_ONCE * self.restored.segment_bytes, 0))
        try:
            log = await witness.fetch_log(self.restored.system_identifier, begin)
        except (WitnessWalUnavailable, NoRoomForCopy) as failure:
            self.report_unread(f"the witness's: {failure.message}")
            return histories
        wal.witness = witness
        wal.witness_names = {name for part in (log, *log.older) for name in part.checksums}
        for part in (*reversed(log.older), log):
            if part.history.timeline >= live_history.timeline:
                histories = _extend_histories(histories, (part.history, part.end))
        return histories

    def _load_restored_catalogs(self, catalogs: CatalogHistory) -> None:
        """The WAL has only the changed bytes of a catalog's row, if its page was logged since the last checkpoint."""
        paths = {(sequence.database_oid, sequence.catalog_node): sequence.catalog_path for sequence in self.positions}
        for file, path in paths.items():
            catalogs.load_catalog(CLASS, file, sequence_files.read_pages(self.scratch.config, path))

    async def _begin_reading(self, reading: _HistoryReading, end: Lsn) -> None:
        self._readings.append(reading)
        if end > reading.reader.position:
            megabytes = max((end - reading.reader.position) / 1e6, 1)
            self.report(f"reading {megabytes:.0f} MB of later WAL, to find the IDs that were handed out since")
            await self._read_until(reading, end)

    async def _read_until(self, reading: _HistoryReading, end: Lsn) -> None:
        size = reading.segment_bytes
        room = self.scratch.room / "later-wal"
        await asyncio.to_thread(durable_file_operations.create_empty_directory, reading.programs, room)
        missing = list[str]()
        begin = reading.reader.position
        reported_s = time.monotonic()

        def report_progress(lsn: Lsn) -> None:
            nonlocal reported_s
            if lsn < end and time.monotonic() - reported_s >= _PROGRESS_S:
                reported_s = time.monotonic()
                self.report(f"read {(lsn - begin) / 1e6:.0f} of {(end - begin) / 1e6:.0f} MB")

        async def provide(number: int, into: Path) -> str | None:
            why = await reading.wal.fetch_segment(segment_in_history(reading.history, number, size), size, into)
            if why is None:
                durable_file_operations.chown_to_postgres(reading.programs, into)
            else:
                missing.append(why)
            return why

        scan = WalScan(reading.programs, room, size, reading.reader, provide, report_progress)
        await scan.read_segments(begin // size, end)
        # pg_waldump also complains about the end of the WAL.
        for why in [*missing, *(hole.why for hole in scan.holes if hole.end < end)][:1]:
            self.report_unread(why)

    # Advancing

    def _plan_values(self) -> dict[StoredSequence, int]:
        known = [*self._live_sequences, *self.positions]
        logged_ids = [use for reading in self._readings for use in list_logged_ids(reading.reader, known)]
        return plan_sequence_values(self.positions, [*self._stored_ids, *logged_ids])

    async def advance_running_copy(self) -> None:
        """Advance the sequences in all databases of the copy."""
        values = self._plan_values()
        for database, script in sequence_files.build_setval_scripts(values).items():
            await sequence_files.run_script(self.scratch.config, database, script)
        self._record_values(values)
        if values:
            self.report(f"moved {format_count(len(values), 'sequence')} past the IDs that were handed out since")

    async def advance_stopped_copy(self) -> None:
        """Advance those that have moved again, after `ScratchServer.stop_and_prepare_data`."""
        values = self._plan_values()
        for database, script in sequence_files.build_setval_scripts(values).items():
            await self.scratch.run_in_single_user_mode(database, script)
        self._record_values(values)

    def advance_plan(self, plan: TableRestorePlan) -> TableRestorePlan:
        """Return the plan with sequences that count the later IDs as handed out."""
        values = {
            sequence.oid: value
            for sequence, value in self._plan_values().items()
            if sequence.database == plan.expected.database
        }
        counters = [
            replace(counter, position=replace(counter.position, last=values[counter.oid], is_called=True))
            if counter.oid in values
            else counter
            for counter in plan.counters
        ]
        return replace(plan, counters=tuple(counters))

    def _record_values(self, values: dict[StoredSequence, int]) -> None:
        for sequence, value in values.items():
            self.positions[sequence] = replace(self.positions[sequence], last=value, is_called=True)
            if not (sequence.cycles or sequence.low <= value + sequence.step <= sequence.high):
                advice = "see `flightmode explain FM981`"
                self.report(
                    Caution(f"the sequence {sequence.label} has reached its limit since, and is used up: {advice}")
                )


async def repair_unlogged_sequences(scratch: ScratchServer, report: Report) -> list[StoredSequence]:
    """Repair those that the recovery has left blank, and return all sequences of the running copy."""
    server = LocalWal(scratch.config)
    # If the copy becomes the database, its WAL since the promotion must outlast each checkpoint.
    await server.retain_wal(NOWHERE)
    await server.checkpoint()
    sequences = await _list_sequences(scratch.config, "in the restored data", report, set())
    await asyncio.to_thread(sequence_files.repair_blank_files, scratch.config, sequences)
    return sequences


async def _list_sequences(
    server: PostgresConfig, where: str, report: Report, unreadable: set[str]
) -> list[StoredSequence]:
    """List the sequences of all databases.  One that fails twice is reported, and added to `unreadable`.

    It stops no restore, because its damage may be the reason for the restore.
    """
    sequences = list[StoredSequence]()
    for database in await list_databases(server, templates=True):
        if database in unreadable:
            continue
        with suppress(PostgresCommandFailed):
            sequences += await sequence_files.list_sequences(server, database)
            continue
        try:
            sequences += await sequence_files.list_sequences(server, database)
        except PostgresCommandFailed as failure:
            unreadable.add(database)
            name = os.fsencode(database).decode(errors="replace")
            report(_build_caution(f"the sequences of the database {name} {where}", failure.message))
    return sequences


def _build_caution(what: str, why: str) -> Caution:
    risk = "a sequence may hand out IDs again: if you know higher ones, raise it with setval()"
    return Caution(f"{what} can't be read ({' '.join(why.split())}), so {risk}")


def _extend_histories(histories: list[HistoryEnd], newest: HistoryEnd) -> list[HistoryEnd]:
    """Add WAL that the storages lack.  It continues their live history, or begins a new branch."""
    live_history, stored_end = histories[-1]
    history, end = newest
    if not keeps_commits(live_history, history):
        return [*histories, newest]
    return [*histories[:-1], (history, max(end, stored_end) if history == live_history else end)]
