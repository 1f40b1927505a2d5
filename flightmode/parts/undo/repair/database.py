"""Copies a dropped database from a restored server into the cluster."""

import asyncio
import re
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Final

import psycopg

from flightmode.errors import PostgresCommandFailed, UndoRefused
from flightmode.parts.undo.changes.catalogs import FIRST_USER_OID
from flightmode.parts.undo.repair.connect import Database
from flightmode.parts.undo.repair.shape import relations_of
from flightmode.postgres.restore.outcome import Outcome, written
from flightmode.postgres.restore.restorer import Restorer, open_restorer
from flightmode.postgres.restore.rights import Rights
from flightmode.postgres.restore.tables import Tables
from flightmode.postgres.restore.type_owners import INCOMPLETE
from flightmode.postgres.sql.session import literal, reason
from flightmode.postgres.system import files

_OF_DATABASE: Final = re.compile(
    rf"^(\d+;) \d+ \d+ (?:DATABASE[A-Z ]* -|[A-Z ]+ - DATABASE) {INCOMPLETE} ", re.MULTILINE
)
"""Finds the entries of a dump that describe the database itself."""
_LIMIT: Final = f"SELECT datconnlimit FROM pg_database WHERE datname = '{INCOMPLETE}'"


async def row_counts(database: Database) -> dict[str, int]:
    """Count the rows of each table.  No client may use the database."""
    every = (await relations_of(database)).values()
    counts = dict[str, int]()
    async with database.read_rows() as session:
        for each in (e for e in every if e.oid >= FIRST_USER_OID and e.kind == "r"):
            # The rollback releases the table's locks.
            async with session.link.transaction(force_rollback=True):
                counts[each.label] = await session.value(f"SELECT count(*) FROM {each.source}")
    return counts


@dataclass(frozen=True, slots=True)
class DroppedDatabase:
    """A database that only the restored server has.  `copy` and `live` are other databases."""

    name: str
    copy: Database
    live: Database
    unlogged: list[str] = field(default_factory=list)
    """The tables whose rows are in no backup.  `survey` finds them."""

    async def check_gone(self) -> None:
        """Raise UndoRefused if the cluster has a database of that name."""
        if await self.live.ask(f"SELECT 1 FROM pg_database WHERE datname = {literal(self.name)}"):
            text = f"a database {self.name} exists today. If it is not the old one, rename it first"
            raise UndoRefused(text)

    async def survey(self) -> dict[str, int]:
        """Prepare the restored database for `bring_back`, and count its rows."""
        await self.copy.ask(f"ALTER DATABASE {written(self.name)} RENAME TO {INCOMPLETE}")
        source = replace(self.copy, name=INCOMPLETE)
        self.unlogged.extend(e.label for e in (await relations_of(source)).values() if not e.logged)
        return await row_counts(source)

    async def bring_back(self, room: Path, expected: dict[str, int]) -> Outcome:
        """Create it with its owner, locale, settings and grants.  Raises UndoRefused, RequestWrong.

        It gets its name last, so clients never see it half filled.
        """
        remove = f"DROP DATABASE IF EXISTS {INCOMPLETE} (FORCE)"
        target, alter = replace(self.live, name=INCOMPLETE), f"ALTER DATABASE {INCOMPLETE}"
        tables = Tables(self.live.config, self.copy.config, room)
        await self.live.ask(remove)
        try:
            await self._create(room)
            ((limit,),) = await self.live.ask(_LIMIT)
            await target.ask(f"{alter} CONNECTION LIMIT -1", "DROP SCHEMA public")
            outcome = await tables.apply(await tables.plan_database(INCOMPLETE))
            found = await row_counts(target)
            if wrong := [name for name, rows in expected.items() if found.get(name) != rows]:
                raise UndoRefused(f"the table {wrong[0]} would not have all its rows")
            notes = (*outcome.notes, *await _analyze(target))
            await self.check_gone()
            await self.live.ask(
                f"{alter} CONNECTION LIMIT {limit}", f"{alter} RENAME TO {written(self.name)}"
            )
        except PostgresCommandFailed as failure:
            raise UndoRefused(f"the old database does not fit: {failure.message}") from None
        finally:
            await self.live.ask(remove)
        return Outcome(self.name, (), (), outcome.missing, notes)

    async def _create(self, room: Path) -> None:
        """Create the empty database.  pg_restore would fill it as the superuser."""
        dump, chosen = room / "database.dump", room / "database.list"
        how = ("--create", "--schema-only", "-Fc", "--no-sync", f"--file={dump}")
        await replace(self.copy, name=INCOMPLETE).program("pg_dump", *how)
        listing = await self.live.program("pg_restore", "--create", "--list", str(dump))
        numbers = "".join(f"{each}\n" for each in _OF_DATABASE.findall(listing))
        await asyncio.to_thread(files.write, self.live.config, chosen, numbers)
        only = f"--use-list={chosen}"
        await self.live.program("pg_restore", "--create", "--exit-on-error", only, str(dump))


async def _analyze(database: Database) -> list[str]:
    """Collect the planner's statistics, and return a note for each table where that fails."""
    notes = []
    every = (await relations_of(database)).values()
    async with open_restorer(database.config, database.name) as restorer:
        await restorer.session.set({"synchronous_commit": "local"})
        for table in (each for each in every if each.oid >= FIRST_USER_OID):
            name = table.written
            try:
                await restorer.run_apart(partial(_analyze_table, restorer, name))
            except psycopg.DatabaseError as error:
                notes.append(f"ANALYZE {name} has failed: {reason(error)}.")
    return notes


async def _analyze_table(restorer: Restorer, name: str) -> None:
    async with restorer.act(Rights(alters=(name,)), {}) as session:
        await session.ask(f"ANALYZE {name}")
