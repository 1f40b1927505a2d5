"""The setup that `test_undo_rows.py` shares with other tests."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from itertools import count

import pytest

from flightmode.errors import UndoRefused
from flightmode.model.backups.undo_row_states import TableRepair, row_states_to_undo
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.parts.undo.repair.row_repair import RowRepair
from flightmode.parts.undo.repair.transaction_diff import TransactionDiff, diff_with_before_state, export_after_state
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.system import durable_file_operations

_ROOMS = count()
_AS_CLIENT = "SET search_path = public; SET session_replication_role = origin"


@dataclass(frozen=True, slots=True)
class Within(UndoDatabase):
    """A database that has one given session."""

    session: DataSession

    @asynccontextmanager
    async def connect(self) -> AsyncIterator[DataSession]:
        yield self.session


@dataclass
class Case:
    """The mistakes of one test."""

    live: UndoDatabase

    async def sql(self, text: str) -> list[str]:
        return [str(row[0]) for row in await self.live.query_catalogs(_AS_CLIENT, text)]

    async def rows(self, table: str) -> list[str]:
        return sorted(await self.sql(f"SELECT t::text FROM {table} t"))

    async def mistake(self, text: str) -> TransactionDiff:
        """Commit a transaction, and return its old and new rows."""
        config = self.live.config
        room = config.data_dir.parent / f"undo-{next(_ROOMS)}"
        durable_file_operations.create_empty_directory(config, room)
        every = "SELECT relfilenode FROM pg_class WHERE relnamespace = 'public'::regnamespace"
        async with self.live.connect() as session:
            words = ("BEGIN", _AS_CLIENT, text, "RESET search_path", "SET TimeZone = UTC")
            ((xid,),) = await session.query(*words, "SELECT txid_current()")
            written = f"{every} AND oid IN (SELECT relation FROM pg_locks WHERE mode ~ '^RowEx')"
            nodes = set(await session.query_column(written))
            after = await export_after_state(Within(config, "postgres", session), room, {xid}, nodes)
            difference = await diff_with_before_state(self.live, self.live, room, after)
            await session.query("COMMIT")
        return difference

    def repair(self, tables: TransactionDiff, *, merge: bool = False, overwrite: bool = False) -> RowRepair:
        chosen = row_states_to_undo(merge=merge, overwrite=overwrite)
        room, rest = tables.changed[0].images.room, (tables.counters, tables.orphans, tables.large)
        return RowRepair(self.live, room, chosen, 1, tables.changed, (), *rest)

    async def undo(self, tables: TransactionDiff, **how: bool) -> list[TableRepair]:
        return (await self.repair(tables, **how).apply(PointOfNoReturn()))[0]

    async def refused(self, tables: TransactionDiff, why: str, **how: bool) -> None:
        before = [await self.rows(each.images.table.from_clause_name) for each in tables.changed]
        with pytest.raises(UndoRefused, match=why):
            await self.undo(tables, **how)
        assert [await self.rows(each.images.table.from_clause_name) for each in tables.changed] == before
