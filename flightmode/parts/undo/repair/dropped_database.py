"""Copies a dropped database from a restored server into the cluster."""

import asyncio
import re
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

import psycopg

from flightmode.errors import PostgresCommandFailed, UndoRefused
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.parts.undo.repair.table_structure import read_relations
from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.find_risky_type_owners import INCOMPLETE
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.table_restore_outcome import TableRestoreOutcome
from flightmode.postgres.restore.tables import TableRestore
from flightmode.postgres.restore.unprivileged_session import Restorer, open_restorer
from flightmode.postgres.sql.row_transfer_session import describe_error
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.wal.table_name_history import FIRST_USER_OID

_OF_DATABASE: Final = re.compile(
    rf"^(\d+;) \d+ \d+ (?:DATABASE[A-Z ]* -|[A-Z ]+ - DATABASE) {INCOMPLETE} ", re.MULTILINE
)
"""Finds the entries of a dump that describe the database itself."""
_LIMIT: Final = f"SELECT datconnlimit FROM pg_database WHERE datname = '{INCOMPLETE}'"


async def count_table_rows(database: UndoDatabase) -> dict[str, int]:
    """Count the rows of each table.  No client may use the database."""
    every = (await read_relations(database)).values()
    counts = dict[str, int]()
    async with database.open_row_session() as session:
        for each in (e for e in every if e.oid >= FIRST_USER_OID and e.kind == "r"):
            # The rollback releases the table's locks.
            async with session.link.transaction(force_rollback=True):
                counts[each.label] = await session.query_value(f"SELECT count(*) FROM {each.from_clause_name}")
    return counts


@dataclass(frozen=True, slots=True)
class DroppedDatabase:
    """A database that only the restored server has.  `copy` and `live` are other databases."""

    name: str
    copy: UndoDatabase
    live: UndoDatabase
    unlogged: list[str] = field(default_factory=list)
    """The tables whose rows are in no backup.  `prepare_and_count_rows` finds them."""

    async def refuse_if_exists(self) -> None:
        """Raise UndoRefused if the cluster has a database of that name."""
        if await self.live.query_catalogs(t"SELECT 1 FROM pg_database WHERE datname = {self.name}"):
            text = f"a database {self.name} exists today. If it is not the old one, rename it first"
            raise UndoRefused(text)

    async def prepare_and_count_rows(self) -> dict[str, int]:
        """Prepare the restored database for `restore_into_cluster`, and count its rows."""
        await self.copy.query_catalogs(t"ALTER DATABASE {self.name:i} RENAME TO {INCOMPLETE:raw}")
        source = replace(self.copy, name=INCOMPLETE)
        self.unlogged.extend(e.label for e in (await read_relations(source)).values() if not e.logged)
        return await count_table_rows(source)

    async def restore_into_cluster(
        self, room: Path, expected: dict[str, int], point: PointOfNoReturn
    ) -> TableRestoreOutcome:
        """Create it with its owner, locale, settings and grants.  Raises UndoRefused, RequestWrong.

        It gets its name last, so clients never see it half filled.  That step is recorded in `point`.
        """
        remove = f"DROP DATABASE IF EXISTS {INCOMPLETE} (FORCE)"
        target, alter = replace(self.live, name=INCOMPLETE), f"ALTER DATABASE {INCOMPLETE}"
        tables = TableRestore(self.live.config, self.copy.config, room)
        await self.live.query_catalogs(remove)
        try:
            await self._create_empty(room)
            ((limit,),) = await self.live.query_catalogs(_LIMIT)
            await target.query_catalogs(f"{alter} CONNECTION LIMIT -1", "DROP SCHEMA public")
            outcome = await tables.apply(await tables.plan_database(INCOMPLETE), point)
            found = await count_table_rows(target)
            if wrong := [name for name, rows in expected.items() if found.get(name) != rows]:
                raise UndoRefused(f"the table {wrong[0]} would not have all its rows")
            notes = (*outcome.notes, *await _analyze_database(target))
            await self.refuse_if_exists()
            with point.watch_transaction():
                point.change = f"the database {self.name} is either back with all its rows, or still missing"
                await self.live.query_catalogs(
                    f"{alter} CONNECTION LIMIT {limit}", t"{alter:raw} RENAME TO {self.name:i}"
                )
            point.change = f"the database {self.name} is back"
        except PostgresCommandFailed as failure:
            raise UndoRefused(f"the old database does not fit: {failure.message}") from None
        finally:
            await self.live.query_catalogs(remove)
        return TableRestoreOutcome(self.name, (), (), outcome.missing, notes)

    async def _create_empty(self, room: Path) -> None:
        """Create the empty database.  pg_restore would fill it as the superuser."""
        dump, chosen = room / "database.dump", room / "database.list"
        how = ("--create", "--schema-only", "-Fc", "--no-sync", f"--file={dump}")
        await replace(self.copy, name=INCOMPLETE).run_pg_tool("pg_dump", *how)
        listing = await self.live.run_pg_tool("pg_restore", "--create", "--list", str(dump))
        numbers = "".join(f"{each}\n" for each in _OF_DATABASE.findall(listing))
        await asyncio.to_thread(durable_file_operations.write_durably, self.live.config, chosen, numbers)
        only = f"--use-list={chosen}"
        await self.live.run_pg_tool("pg_restore", "--create", "--exit-on-error", only, str(dump))


async def _analyze_database(database: UndoDatabase) -> list[str]:
    """Collect the planner's statistics, and return a note for each table where that fails."""
    notes = []
    every = (await read_relations(database)).values()
    async with open_restorer(database.config, database.name) as restorer:
        await restorer.session.set_settings({"synchronous_commit": "local"})
        for table in (each for each in every if each.oid >= FIRST_USER_OID):
            name = table.quoted_name
            try:
                await restorer.run_in_transaction(partial(_analyze_table, restorer, name))
            except psycopg.DatabaseError as error:
                notes.append(f"ANALYZE {name} has failed: {describe_error(error)}.")
    return notes


async def _analyze_table(restorer: Restorer, name: str) -> None:
    async with restorer.use_rights(StatementRights(alters=(name,)), {}) as session:
        await session.query(f"ANALYZE {name}")
