"""Undoes one transaction in the running cluster."""

import asyncio
import shutil
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from flightmode.errors import FlightmodeError, NotConfirmed, RequestWrong, UndoBlocked, UndoRefused
from flightmode.model.backups.undo_row_states import TableRepair, UndoRowState, describe_undo_caveats
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.wal_transaction_summary import ObjectLoss, TransactionId
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.undo.operations.find_wal_transactions import FoundTransaction, PrimaryWal
from flightmode.parts.undo.operations.look_after_commit import AfterCommitLook, list_needed_files
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.parts.undo.repair.dropped_database import DroppedDatabase
from flightmode.parts.undo.repair.repaired_keys import RepairedKeys
from flightmode.parts.undo.repair.row_repair import RowRepair, Work
from flightmode.parts.undo.repair.schema_definitions import dump_definitions
from flightmode.parts.undo.repair.transaction_diff import (
    StateAfterCommit,
    TransactionDiff,
    diff_with_before_state,
    export_after_state,
)
from flightmode.path_exists import path_exists
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome, UnrestoredObject
from flightmode.postgres.restore.tables import TableRestorePlan
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import local_connection
from flightmode.postgres.sql.lenient_text_decoding import UNREADABLE
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.table_name_history import DestructiveEvent
from flightmode.shell_template import sh

_DEPENDENCIES: Final = 1214
"""pg_shdepend.  It is the only shared catalog that a DROP TABLE changes."""


@dataclass(frozen=True, slots=True)
class UndoResult:
    """What an undo would do, or has done."""

    id: TransactionId
    wall_s: float
    database: str
    rows: Sequence[TableRepair] = ()
    dropped: TableRestoreOutcome | None = None
    """The dropped tables and schemas that come back."""
    whole_database: dict[str, int] | None = None
    """If a dropped database comes back: the number of rows in each of its tables."""
    applied: bool = False
    kept: Path | None = None
    """The directory with the rows that were overwritten or left alone."""
    reverse: TransactionId | None = None
    """The transaction of the undo, if another undo can take it back."""
    sequences: Sequence[str] = ()
    """The sequences that the transaction has set back."""
    large_objects: int = 0
    """How many large objects come back with the rows."""

    @property
    def has_work(self) -> bool:
        drops = self.dropped is not None or self.whole_database is not None
        return drops or bool(self.sequences) or any(each.row_count for each in self.rows)

    @property
    def unrepaired_items(self) -> list[str]:
        """What stays wrong or missing, or may do so.  The undo is then done only in part."""
        return [
            *describe_undo_caveats(self.rows),
            *(self.dropped.missing_descriptions if self.dropped is not None else ()),
        ]


Decide = Callable[[UndoResult], Awaitable[bool]]
"""Gets what the undo would do, and says whether to do it."""


@dataclass(slots=True)
class UndoOperation:
    """One undo on the primary's machine.  The caller holds the lock of the restored copy."""

    config: PostgresConfig
    restoring: NodeRestore
    chosen: Sequence[UndoRowState]
    decide: Decide
    lock_tries: int = 30
    _room: Path = field(init=False)
    _kept: Path = field(init=False)
    _point: PointOfNoReturn = field(init=False)

    async def undo(self, wanted: TransactionId) -> UndoResult:
        """Raises NoSuchTransaction, UndoRefused, UndoBlocked, FailedAfterRestore, and what restores do."""
        found = await (await PrimaryWal.open(self.config, self.restoring)).find_transaction(wanted)
        scratch = self.restoring.scratch
        self._room = scratch.room.with_name(f"{scratch.room.name}.undo")
        self._kept = scratch.room.with_name(f"undone-{wanted}-{datetime.now(UTC):%Y%m%dT%H%M%S%f}")
        drop = next((each for each in found.events if each.loss is ObjectLoss.DROP_DATABASE), None)
        undo = UndoResult(wanted, found.committed.wall_s, "")
        self._point = PointOfNoReturn()
        with self._point:
            try:
                for each in (self._room, self._kept):
                    await asyncio.to_thread(durable_file_operations.create_empty_directory, self.config, each)
                undo = await (self._undo_drop_database(undo, drop) if drop else self._undo_table_changes(undo, found))
            except (UndoRefused, RequestWrong, UndoBlocked, NotConfirmed) as refusal:
                if self._point.change is not None:
                    raise
                await asyncio.to_thread(shutil.rmtree, self._kept, ignore_errors=True)
                if isinstance(refusal, UndoBlocked | NotConfirmed):
                    raise
                raise _add_restore_hint(refusal, undo) from None
            finally:
                await asyncio.to_thread(shutil.rmtree, self._room, ignore_errors=True)
                has_files = await asyncio.to_thread(_delete_empty_csv_files, self._kept)
                await scratch.remove()
        return replace(undo, kept=self._kept if has_files else None)

    async def _find_copied_database(self, database: int) -> tuple[UndoDatabase, str]:
        """Return another database of the copy, and the database's name."""
        scratch = self.restoring.scratch
        config = replace(self.config, data_dir=scratch.data_dir, socket_dir=scratch.room)
        copy = UndoDatabase(config, "template1")
        if (name := await _read_database_name(copy, database)) is None or UNREADABLE in name:
            raise UndoRefused("the name of its database is not valid text")
        return copy, name

    async def _live_default_database(self) -> UndoDatabase:
        async with local_connection(self.config, within_s=60.0) as link:
            return UndoDatabase(self.config, link.info.dbname)

    async def _undo_drop_database(self, undo: UndoResult, drop: DestructiveEvent) -> UndoResult:
        self.restoring.report("restoring the moment before the DROP DATABASE")
        await self.restoring.start_scratch_server(None, drop.lsn)
        await (await self.restoring.find_later_ids(None)).advance_running_copy()
        await self.restoring.scratch.make_room_for_locks()
        copy, name = await self._find_copied_database(drop.oid)
        dropped = DroppedDatabase(name, copy, await self._live_default_database())
        await dropped.refuse_if_exists()
        rows = await dropped.prepare_and_count_rows()
        for each in dropped.unlogged:
            self.restoring.report(Caution(f"{each} comes back empty, because it is unlogged"))
        undo = replace(undo, database=name, whole_database=rows)
        if not await self.decide(undo):
            return undo
        copying = dropped.restore_into_cluster(self._room, rows, self._point)
        outcome = await self.restoring.scratch.run_with_disk_guard(copying)
        return replace(undo, dropped=outcome, applied=True)

    async def _compute_difference(self, found: FoundTransaction) -> tuple[UndoDatabase, TransactionDiff]:
        """Restore the moment before the transaction, and look at the moment after it on the way."""
        committed, scratch = found.committed, self.restoring.scratch
        database, xids = _transaction_database_oid(found), set(map(int, committed.xids))
        nodes = {node for (where, node), _, _ in committed.list_row_counts() if where == database}
        home, exported = await self._live_default_database(), list[tuple[UndoDatabase, StateAfterCommit]]()
        today = await _read_database_name(home, database)

        async def export(blank: Collection[int]) -> bool:
            copy, name = await self._find_copied_database(database)
            copy, live = replace(copy, name=name), replace(home, name=today or name)
            if (live.name,) not in await home.query_catalogs("SELECT datname FROM pg_database"):
                raise UndoRefused(f"the database {name} was dropped since. Undo that first")
            if blank and not (await list_needed_files(copy, xids, nodes)).isdisjoint(blank):
                return False
            exported.append((copy, await export_after_state(copy, self._room, xids, nodes)))
            return True

        guess = None
        if today is not None and UNREADABLE not in today:
            guess = await list_needed_files(replace(home, name=today), xids, nodes)
        look = AfterCommitLook(scratch, self.restoring.report, found.begin, committed.lsn, database, guess, export)
        self.restoring.report("restoring the moments before and after the transaction")
        await look.restore_both_moments(self.restoring)
        copy, after = exported[-1]
        name, live = copy.name, replace(home, name=today or copy.name)
        difference = await scratch.run_with_disk_guard(diff_with_before_state(copy, live, self._room, after))
        if (difference.tables or difference.schemas) and live.name != name:
            raise UndoRefused(f"the database {name} was renamed since. Rename it back first")
        return live, difference

    async def _undo_table_changes(self, undo: UndoResult, found: FoundTransaction) -> UndoResult:
        live, difference = await self._compute_difference(found)
        scratch, plan = self.restoring.scratch, None
        if difference.tables or difference.schemas:
            plan = await scratch.tables.plan(live.name, difference.tables, difference.schemas)
        else:
            await scratch.remove()
        self.restoring.report("comparing with today's rows")
        memory = RepairedKeys(self.config, scratch.room.with_name("repaired"))
        written = (await PrimaryWal.open(self.config, self.restoring)).written
        earlier = memory.list_earlier_undos(undo.id, written)
        repair = RowRepair(live, self._kept, self.chosen, self.lock_tries, difference.changed, earlier)
        repair.counters, repair.orphans = difference.counters, difference.orphans
        repair.large = difference.large
        repair.undos_since = memory.list_undos_since(undo.id, written)
        rows = await scratch.run_with_disk_guard(repair.preview()) if difference.changed else []
        dropped = None if plan is None else plan.expected
        undo = replace(undo, database=live.name, rows=rows, dropped=dropped)
        large = 0 if difference.large is None else difference.large.count
        undo = replace(undo, sequences=await repair.find_reset_sequences(), large_objects=large)
        if not await self.decide(undo) or not undo.has_work:
            return undo
        if plan is not None and plan.counters:
            plan = (await self.restoring.find_later_ids(None)).advance_plan(plan)
        self.restoring.report("repairing: writers of these tables wait until it is done")
        if plan is not None:
            return await self._repair_with_dropped_tables(undo, repair, plan, difference)
        began = (await PrimaryWal.open(self.config, self.restoring)).written.position
        rows, xid = await repair.apply(self._point)
        self._point.change = f"the undo of {undo.id} is done"
        if (reverse := await self._find_undo_commit_id(xid, began)) is not None:
            await asyncio.to_thread(memory.save_keys, undo.id, reverse, self._room)
        return replace(undo, rows=rows, applied=True, reverse=None if large else reverse)

    async def _repair_with_dropped_tables(
        self, undo: UndoResult, repair: RowRepair, plan: TableRestorePlan, difference: TransactionDiff
    ) -> UndoResult:
        outcome, rows = plan.expected, list[TableRepair]()

        async def transact(work: Work | None) -> None:
            nonlocal outcome
            outcome = await self.restoring.scratch.tables.apply(plan, self._point, then=work)

        if difference.changed or undo.sequences:
            rows, _ = await repair.apply(self._point, transact)
        else:
            await transact(None)
        self._point.change = f"the undo of {undo.id} is done"
        # The transaction may also have dropped objects that have nothing to do with the tables.
        today = {each.label for each in await dump_definitions(repair.live, self._room)}
        known = "".join(each.sql for each in outcome.missing)
        missing = [
            UnrestoredObject(each.label, "the transaction dropped it too", each.sql)
            for each in difference.removed
            if each.label not in today and each.sql.partition("\n")[0] not in known
        ]
        outcome = replace(outcome, missing=(*outcome.missing, *missing))
        return replace(undo, rows=rows, dropped=outcome, applied=True)

    async def _find_undo_commit_id(self, xid: int, began: Lsn) -> TransactionId | None:
        """The undo has committed, so a failure here must not look like a failed undo."""
        try:
            return await (await PrimaryWal.open(self.config, self.restoring)).find_commit_id(xid, began)
        except FlightmodeError as failure:
            self.restoring.report(Caution(f"the undo's own ID is unknown: {failure.message}"))
            return None


async def _read_database_name(server: UndoDatabase, database: int) -> str | None:
    found = await server.query_catalogs(f"SELECT datname FROM pg_database WHERE oid = {database}")
    return str(found[0][0]) if found else None


def _transaction_database_oid(found: FoundTransaction) -> int:
    """Return the OID of the transaction's database.  Raises UndoRefused."""
    written = {file for file, _, _ in found.committed.list_row_counts()}
    for file in written:
        if file[0] == 0 and found.catalogs.files.get(file) != _DEPENDENCIES:
            raise UndoRefused("it changed roles, databases or other objects of the whole cluster")
    databases = {database for database, _ in written if database}
    if not databases:
        raise UndoRefused("it changed no row that the WAL records")
    return databases.pop()


def _add_restore_hint(refusal: FlightmodeError, undo: UndoResult) -> UndoRefused:
    moment = datetime.fromtimestamp(undo.wall_s, UTC) - timedelta(microseconds=1)
    # The restore of tables gives advice about an option that `undo` does not have.
    why = refusal.message.replace("Add --into", "With `flightmode restore --table`, add --into")
    text = (
        f"{undo.id} can't be undone exactly: {why}\n"
        "To repair it by hand, restore the moment before it, and copy what you need."
    )
    return UndoRefused(
        text, hint=sh(t"flightmode restore --at {moment.astimezone().isoformat(' ')}"), changed_nothing=True
    )


def _delete_empty_csv_files(kept: Path) -> bool:
    """Delete the files that have only their header.  Return whether any file is left."""
    for path in list(kept.glob("*.csv")):
        with path.open("rb") as file:
            file.readline()
            if not file.read(1):
                path.unlink()
    with suppress(OSError):
        # This fails if the directory has files, or is gone.
        kept.rmdir()
    return path_exists(kept)
