"""Undoes one transaction in the running cluster."""

import asyncio
import shlex
import shutil
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from flightmode.errors import FlightmodeError, NotConfirmed, RequestWrong, UndoBlocked, UndoRefused
from flightmode.model.lsn import Lsn
from flightmode.model.transaction import Loss, TransactionId
from flightmode.model.undo import State, TableRepair, find_gaps
from flightmode.operations.backups.restore import Restoring
from flightmode.operations.local.progress import Caution
from flightmode.parts.undo.changes.catalogs import Event
from flightmode.parts.undo.operations.changes import Found, Wal
from flightmode.parts.undo.repair.connect import Database
from flightmode.parts.undo.repair.database import DroppedDatabase
from flightmode.parts.undo.repair.definitions import definitions_of
from flightmode.parts.undo.repair.difference import Difference, look_after, look_before
from flightmode.parts.undo.repair.repair import Repair, Work
from flightmode.parts.undo.repair.repaired import Repaired
from flightmode.postgres.restore.outcome import Missing, Outcome
from flightmode.postgres.restore.tables import Plan
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import local
from flightmode.postgres.sql.encoding import UNREADABLE
from flightmode.postgres.system import files

_DEPENDENCIES: Final = 1214
"""pg_shdepend.  It is the only shared catalog that a DROP TABLE changes."""


@dataclass(frozen=True, slots=True)
class Undo:
    """What an undo would do, or has done."""

    id: TransactionId
    wall_s: float
    database: str
    rows: Sequence[TableRepair] = ()
    dropped: Outcome | None = None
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
        return drops or bool(self.sequences) or any(each.rows for each in self.rows)

    @property
    def gaps(self) -> list[str]:
        """What stays wrong or missing, or may do so.  The undo is then done only in part."""
        return [*find_gaps(self.rows), *(self.dropped.gaps if self.dropped is not None else ())]


Decide = Callable[[Undo], Awaitable[bool]]
"""Gets what the undo would do, and says whether to do it."""


@dataclass(slots=True)
class Undoing:
    """One undo on the primary's machine.  The caller holds the lock of the restored copy."""

    config: PostgresConfig
    restoring: Restoring
    chosen: Sequence[State]
    decide: Decide
    lock_tries: int = 30
    _room: Path = field(init=False)
    _kept: Path = field(init=False)

    async def undo(self, wanted: TransactionId) -> Undo:
        """Raises NoSuchTransaction, UndoRefused, UndoBlocked, UndoUnknown, and what restores do."""
        found = await (await Wal.open(self.config, self.restoring)).find(wanted)
        scratch = self.restoring.scratch
        self._room = scratch.room.with_name(f"{scratch.room.name}.undo")
        self._kept = scratch.room.with_name(f"undone-{wanted}-{datetime.now(UTC):%Y%m%dT%H%M%S%f}")
        drop = next((each for each in found.events if each.loss is Loss.DROP_DATABASE), None)
        undo = Undo(wanted, found.committed.wall_s, "")
        try:
            for each in (self._room, self._kept):
                await asyncio.to_thread(files.fresh_directory, self.config, each)
            undo = await (self._database(undo, drop) if drop else self._tables(undo, found))
        except (UndoRefused, RequestWrong, UndoBlocked, NotConfirmed) as refusal:
            await asyncio.to_thread(shutil.rmtree, self._kept, ignore_errors=True)
            if isinstance(refusal, UndoBlocked | NotConfirmed):
                raise
            raise _with_way_out(refusal, undo) from None
        finally:
            await asyncio.to_thread(shutil.rmtree, self._room, ignore_errors=True)
            has_files = await asyncio.to_thread(_tidy, self._kept)
            await scratch.remove()
        return replace(undo, kept=self._kept if has_files else None)

    async def _restore(self, before: Lsn, database: int) -> tuple[Database, str]:
        """Return another database of the copy, and the database's name."""
        await self.restoring.bring_up(None, before)
        scratch = self.restoring.scratch
        config = replace(self.config, data_dir=scratch.data_dir, socket_dir=scratch.room)
        copy = Database(config, "template1")
        if (name := await _name_of(copy, database)) is None or UNREADABLE in name:
            raise UndoRefused("the name of its database is not valid text")
        return copy, name

    async def _home(self) -> Database:
        async with local(self.config, within_s=60.0) as link:
            return Database(self.config, link.info.dbname)

    async def _database(self, undo: Undo, drop: Event) -> Undo:
        self.restoring.report("restoring the moment before the DROP DATABASE")
        copy, name = await self._restore(drop.lsn, drop.oid)
        dropped = DroppedDatabase(name, copy, await self._home())
        await dropped.check_gone()
        rows = await dropped.survey()
        for each in dropped.unlogged:
            self.restoring.report(Caution(f"{each} comes back empty, because it is unlogged"))
        undo = replace(undo, database=name, whole_database=rows)
        if not await self.decide(undo):
            return undo
        outcome = await self.restoring.scratch.with_room(dropped.bring_back(self._room, rows))
        return replace(undo, dropped=outcome, applied=True)

    async def _difference(self, found: Found) -> tuple[Database, Difference]:
        """Restore twice.  A server that has ended its recovery can't replay one more commit."""
        committed, watched = found.committed, self.restoring.scratch.with_room
        database = _database_of(found)
        nodes = {node for (where, node), _, _ in committed.rows() if where == database}
        self.restoring.report("restore 1 of 2: the moment after the transaction")
        copy, name = await self._restore(Lsn(committed.lsn + 1), database)
        copy, home = replace(copy, name=name), await self._home()
        live = Database(self.config, await _name_of(home, database) or name)
        if (live.name,) not in await home.ask("SELECT datname FROM pg_database"):
            raise UndoRefused(f"the database {name} was dropped since. Undo that first")
        after = await watched(look_after(copy, self._room, set(map(int, committed.xids)), nodes))
        self.restoring.report("restore 2 of 2: the moment before the transaction")
        await self._restore(committed.lsn, database)
        difference = await watched(look_before(copy, live, self._room, after))
        if (difference.tables or difference.schemas) and live.name != name:
            raise UndoRefused(f"the database {name} was renamed since. Rename it back first")
        return live, difference

    async def _tables(self, undo: Undo, found: Found) -> Undo:
        live, difference = await self._difference(found)
        scratch, plan = self.restoring.scratch, None
        if difference.tables or difference.schemas:
            plan = await scratch.tables.plan(live.name, difference.tables, difference.schemas)
        else:
            await scratch.remove()
        self.restoring.report("comparing with today's rows")
        memory = Repaired(self.config, scratch.room.with_name("repaired"))
        earlier = memory.earlier(undo.id, (await Wal.open(self.config, self.restoring)).written)
        repair = Repair(live, self._kept, self.chosen, self.lock_tries, difference.changed, earlier)
        repair.counters, repair.orphans = difference.counters, difference.orphans
        repair.large = difference.large
        rows = await scratch.with_room(repair.preview()) if difference.changed else []
        dropped = None if plan is None else plan.expected
        undo = replace(undo, database=live.name, rows=rows, dropped=dropped)
        large = 0 if difference.large is None else difference.large.count
        undo = replace(undo, sequences=await repair.find_restarted(), large_objects=large)
        if not await self.decide(undo) or not undo.has_work:
            return undo
        self.restoring.report("repairing: writers of these tables wait until it is done")
        if plan is not None:
            return await self._with_drops(undo, repair, plan, difference)
        began = (await Wal.open(self.config, self.restoring)).written.position
        rows, xid = await repair.apply()
        if (reverse := await self._id_of(xid, began)) is not None:
            await asyncio.to_thread(memory.note, undo.id, reverse, self._room)
        return replace(undo, rows=rows, applied=True, reverse=None if large else reverse)

    async def _with_drops(
        self, undo: Undo, repair: Repair, plan: Plan, difference: Difference
    ) -> Undo:
        outcome, rows = plan.expected, list[TableRepair]()

        async def transact(work: Work | None) -> None:
            nonlocal outcome
            outcome = await self.restoring.scratch.tables.apply(plan, then=work)

        if difference.changed or undo.sequences:
            rows, _ = await repair.apply(transact)
        else:
            await transact(None)
        # The transaction may also have dropped objects that have nothing to do with the tables.
        today = {each.label for each in await definitions_of(repair.live, self._room)}
        known = "".join(each.sql for each in outcome.missing)
        missing = [
            Missing(each.label, "the transaction dropped it too", each.sql)
            for each in difference.removed
            if each.label not in today and each.sql.partition("\n")[0] not in known
        ]
        outcome = replace(outcome, missing=(*outcome.missing, *missing))
        return replace(undo, rows=rows, dropped=outcome, applied=True)

    async def _id_of(self, xid: int, began: Lsn) -> TransactionId | None:
        """The undo has committed, so a failure here must not look like a failed undo."""
        try:
            return await (await Wal.open(self.config, self.restoring)).commit_of(xid, began)
        except FlightmodeError as failure:
            self.restoring.report(Caution(f"the undo's own ID is unknown: {failure.message}"))
            return None


async def _name_of(server: Database, database: int) -> str | None:
    found = await server.ask(f"SELECT datname FROM pg_database WHERE oid = {database}")
    return str(found[0][0]) if found else None


def _database_of(found: Found) -> int:
    """Return the OID of the transaction's database.  Raises UndoRefused."""
    written = {file for file, _, _ in found.committed.rows()}
    for file in written:
        if file[0] == 0 and found.catalogs.files.get(file) != _DEPENDENCIES:
            raise UndoRefused("it changed roles, databases or other objects of the whole cluster")
    databases = {database for database, _ in written if database}
    if not databases:
        raise UndoRefused("it changed no row that the WAL records")
    return databases.pop()


def _with_way_out(refusal: FlightmodeError, undo: Undo) -> UndoRefused:
    moment = datetime.fromtimestamp(undo.wall_s, UTC) - timedelta(microseconds=1)
    # The restore of tables gives advice about an option that `undo` does not have.
    why = refusal.message.replace("Add --into", "With `flightmode restore --table`, add --into")
    text = (
        f"{undo.id} can't be undone exactly, so nothing was changed: {why}\n"
        "To repair it by hand, restore the moment before it, and copy what you need."
    )
    return UndoRefused(text, hint=f"flightmode restore --at {shlex.quote(moment.isoformat(' '))}")


def _tidy(kept: Path) -> bool:
    """Delete the files that have only their header.  Return whether any file is left."""
    for path in list(kept.glob("*.csv")):
        with path.open("rb") as file:
            file.readline()
            if not file.read(1):
                path.unlink()
    with suppress(OSError):
        # This fails if the directory has files, or is gone.
        kept.rmdir()
    return kept.exists()
