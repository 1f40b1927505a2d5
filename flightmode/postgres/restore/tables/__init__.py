"""Copies tables from a restored server into the cluster, with everything that belongs to them."""

from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final

import psycopg

from flightmode.errors import RequestWrong, ServerRefusedConnection
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.postgres.restore.run_superuser_queries import hide_user_code, open_superuser_session, query_catalogs
from flightmode.postgres.restore.table_restore_outcome import SourceTable, TableRestoreOutcome
from flightmode.postgres.restore.tables.apply import Hook, apply_plan
from flightmode.postgres.restore.tables.parse_dump_entries import read_contents
from flightmode.postgres.restore.tables.plan import (
    TableRestorePlan,
    build_name_taken_error,
    plan_copies,
    plan_database,
    plan_tables,
)
from flightmode.postgres.restore.tables.plan_data_only_copies import check_schema_name
from flightmode.postgres.restore.unprivileged_session import open_restorer
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import HOME
from flightmode.postgres.sql.lenient_text_decoding import UNREADABLE
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import quote_qualified_name

__all__ = ["Hook", "SourceTable", "TableRestore", "TableRestorePlan"]

_DATABASES: Final = "SELECT datname FROM pg_database WHERE datallowconn AND NOT datistemplate"
_TABLE_BY_NAME: Final = """
WITH usual (path) AS (
  SELECT option_value, 1 + (setrole <> 0)::int * 2 + (setdatabase <> 0)::int
  FROM pg_db_role_setting, pg_options_to_table(setconfig), pg_database AS d
  WHERE option_name = 'search_path' AND datname = current_database()
    AND setdatabase IN (0, d.oid) AND setrole IN (0, to_regrole(session_user))
  UNION ALL SELECT setting, -1.0 / seqno FROM pg_file_settings WHERE lower(name) = 'search_path'
  UNION ALL SELECT boot_val, -2 FROM pg_settings WHERE name = 'search_path'
  ORDER BY 2 DESC LIMIT 1
), named AS MATERIALIZED (
  SELECT CASE WHEN set_config('search_path', path, true) IS NOT NULL THEN to_regclass(%s) END AS oid
  FROM usual)
SELECT nspname, relname, pg_get_userbyid(relowner) FROM named
JOIN pg_class AS c USING (oid) JOIN pg_namespace AS n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p')
"""
"""Looks the name up in the database's own `search_path`.  The query's own names are resolved before
that path is set."""


class TableRestore:
    """The tables of a restored server, and this node's own server that gets them."""

    def __init__(self, own: PostgresConfig, restored: PostgresConfig, room: Path) -> None:
        self._own, self._config, self.room = own, restored, room

    async def find_table(self, name: str, database: str | None) -> SourceTable:
        """Find a table by name.  Raises RequestWrong if no database has it, or several do."""
        matches = [
            table
            for restored_database in await _list_databases(self._config)
            if database in (None, restored_database)
            for table in await _find_tables_by_name(self._config, restored_database, name)
        ]
        if not matches:
            text = f"there was no table {name!r} at that moment. Check its name, and that --at is before its DROP"
            raise RequestWrong(text, hint="flightmode changes")
        if len(matches) > 1:
            choices = ", ".join(table.database for table in matches)
            text = f"several databases had a table {name!r}: choose one with --database: {choices}"
            raise RequestWrong(text, hint="flightmode restore --help")
        return matches[0]

    async def precheck_request(self, names: Sequence[str], database: str | None, into: str | None) -> None:
        """Raise RequestWrong for what is already known to fail, before the long restore begins."""
        if into is not None:
            check_schema_name(into)
            return
        live_databases = await _list_databases(self._own)
        candidates = [live for live in live_databases if database in (None, live) and live != HOME]
        for name in names if len(candidates) == 1 else ():
            for table in await _find_tables_by_name(self._own, candidates[0], name):
                raise build_name_taken_error(table)

    async def plan(
        self, database: str, tables: Sequence[SourceTable] = (), schemas: Sequence[str] = ()
    ) -> TableRestorePlan:
        """Plan to bring back tables and whole schemas of one database, with what belongs to them.

        Of a schema, only the objects that don't exist today come back.  Raises RequestWrong if one
        of `tables` exists today, or if the database does not.
        """
        async with self._open_old_and_live(database) as (old, today):
            for table in tables:
                if await query_catalogs(self._own, database, _TABLE_BY_NAME, table.quoted_name):
                    raise build_name_taken_error(table)
            entries = await read_contents(self._config, self.room, old, today)
            return await plan_tables(entries, tables, schemas, old, today, self.room)

    async def plan_database(self, database: str) -> TableRestorePlan:
        """Plan to fill an empty database, which has the same name on both servers."""
        async with self._open_old_and_live(database) as (old, today):
            entries = await read_contents(self._config, self.room, old, today)
            return await plan_database(entries, old, today, self.room)

    async def plan_copies(self, database: str, tables: Sequence[SourceTable], schema: str) -> TableRestorePlan:
        """Plan to put only the rows of tables into a schema.  Raises RequestWrong."""
        async with self._open_old_and_live(database) as (old, today):
            return await plan_copies(tables, schema, old, today, self.room)

    async def apply(
        self, plan: TableRestorePlan, point: PointOfNoReturn, *, then: Hook | None = None
    ) -> TableRestoreOutcome:
        """Carry out a plan in one transaction on this node's own server.

        `then` runs in that transaction when the tables have their rows and indexes, and before
        sequences are set and triggers and foreign keys are added.

        The commit is recorded in `point` before it is sent.  After an earlier error, nothing is changed.
        Raises RequestWrong if the plan does not fit the current database, and PostgresError.
        """
        database = plan.expected.database
        with point.watch_transaction():
            async with self._open_old_and_live(database) as (old, _), open_restorer(self._own, database) as restorer:
                await restorer.session.set_settings({"client_encoding": await old.query_value("SHOW server_encoding")})
                return await apply_plan(plan, old, restorer, self.room, then, point)

    @asynccontextmanager
    async def _open_old_and_live(self, database: str) -> AsyncIterator[tuple[DataSession, DataSession]]:
        """Connect to a database as it was, and to today's catalogs.  Raises RequestWrong."""
        async with AsyncExitStack() as stack:
            try:
                today = await stack.enter_async_context(open_superuser_session(self._own, database))
            except ServerRefusedConnection as refusal:
                text = f"can't connect to the database {database}: {refusal.message}"
                raise RequestWrong(text, hint="flightmode restore --help") from None
            old = await stack.enter_async_context(open_superuser_session(self._config, database))
            # The database may have been created again since, with another encoding.
            await today.set_settings({"client_encoding": await old.query_value("SHOW server_encoding")})
            await stack.enter_async_context(hide_user_code(old))
            yield old, today


async def _list_databases(config: PostgresConfig) -> list[str]:
    """Return the databases that accept connections and have a readable name."""
    names = [str(row[0]) for row in await query_catalogs(config, "template1", _DATABASES)]
    return [name for name in names if UNREADABLE not in name]


async def _find_tables_by_name(config: PostgresConfig, database: str, name: str) -> list[SourceTable]:
    """Look up a table by its exact name, then as SQL parses it: `User` may be "User" or user."""
    for spelling in (quote_qualified_name(*name.split(".")), name):
        try:
            rows = await query_catalogs(config, database, _TABLE_BY_NAME, spelling)
        except psycopg.ProgrammingError, psycopg.NotSupportedError, RequestWrong:
            # The name is not valid SQL, or can't be encoded for this database.
            continue
        if rows:
            return [SourceTable(database, *row) for row in rows]
    return []
