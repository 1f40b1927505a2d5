"""Compares the source's rows with the copy's, and copies what logical replication leaves out."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

import psycopg
from psycopg import sql
from psycopg.sql import Identifier

from flightmode.parts.imports.postgres.connections import fetch_column, fetch_rows, fetch_value
from flightmode.parts.imports.postgres.fact_types import ImportedTable
from flightmode.parts.imports.postgres.search_path_parsing import join_path, list_ddl_schemas
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.row_transfer_session import EXACT_TEXT, READING_TEXT

Digest = tuple[int, int, int]
"""The number of rows, the sum of their hashes, and that sum with the generated columns.

The order of the rows does not matter.
"""
Opener = Callable[[], AbstractAsyncContextManager[Connection]]

_SUM: Final = "coalesce(sum(('x' || left(md5(ROW({})::text), 16))::bit(64)::bigint), 0)"
_LARGE_OBJECTS: Final = "SELECT oid, md5(lo_get(oid)) FROM pg_largeobject_metadata"
_EXTENSION_TABLES: Final = """
SELECT id::regclass::text, condition FROM pg_extension, unnest(extconfig, extcondition)
  AS marked (id, condition) JOIN pg_class AS c ON c.oid = id
WHERE extname = ANY ({}::name[]) AND relkind = 'r'
  AND has_table_privilege(id, 'SELECT') AND has_schema_privilege(relnamespace, 'USAGE')
"""


def unique_table_key(table: ImportedTable) -> str:
    """Return a name that no other table has, even if names contain dots."""
    is_plain = "." not in table.schema + table.name
    return str(table) if is_plain else Identifier(table.schema, table.name).as_string()


def _column_list_sql(table: ImportedTable) -> sql.Composed:
    return sql.SQL(", ").join(map(Identifier, table.columns))


def _build_checksum_sql(columns: Sequence[str]) -> sql.Composable:
    return sql.SQL(_SUM).format(sql.SQL(", ").join(map(Identifier, columns)))


async def _hash_table(link: Connection, table: ImportedTable, path: Sequence[str]) -> Digest:
    plain = _build_checksum_sql(table.columns)
    whole = _build_checksum_sql([*table.columns, *table.generated]) if table.generated else t"0"
    name = Identifier(table.schema, table.name)
    query = t"SELECT count(*), {plain:q}, {whole:q} FROM ONLY {name:i}"
    try:
        async with link.transaction():
            ((count, *sums),) = await fetch_rows(link, query)
    except psycopg.ProgrammingError, psycopg.errors.OutOfMemory:
        # The planner reads the functions of the table's indexes, and one of them needs the path.
        # Or a parallel worker has reached its limit on memory.
        # The rows are still written under ours.  A cursor can't use parallel workers.
        async with link.transaction(force_rollback=True):
            set_path = "SELECT pg_catalog.set_config('search_path', {}, true)"
            await fetch_rows(link, set_path, join_path(list_ddl_schemas(path)))
            await fetch_rows(link, t"DECLARE hashing CURSOR FOR {query:q}")
            await fetch_rows(link, set_path, EXACT_TEXT["search_path"])
            ((count, *sums),) = await fetch_rows(link, "FETCH hashing")
    return count, int(sums[0]), int(sums[1])


async def hash_tables(
    opener: Opener, tables: Sequence[ImportedTable], jobs: int, path: Sequence[str] = ()
) -> dict[str, Digest]:
    """Hash each table on its server, in several sessions.  No row crosses the network.

    `path` is the application's `search_path`.
    """
    waiting, found = sorted(tables, key=lambda each: each.size_bytes), dict[str, Digest]()

    async def work() -> None:
        async with opener() as link:
            while waiting:
                table = waiting.pop()
                found[unique_table_key(table)] = await _hash_table(link, table, path)

    try:
        async with asyncio.TaskGroup() as group:
            for _ in range(min(jobs, len(tables))):
                group.create_task(work())
    except ExceptionGroup as failures:
        raise failures.exceptions[0] from None
    return found


async def hash_large_objects(link: Connection) -> dict[str, str]:
    """Hash each large object."""
    return {str(oid): digest for oid, digest in await fetch_rows(link, _LARGE_OBJECTS)}


async def hash_extension_tables(link: Connection, extensions: Sequence[str]) -> dict[str, Any]:
    """Hash the rows that these extensions mark for a dump.  Empty tables are left out."""
    found = dict[str, Any]()
    for name, condition in await fetch_rows(link, _EXTENSION_TABLES, list(extensions)):
        whole_row = sql.SQL(_SUM).format(sql.SQL(f"{name}.*"))
        query = t"SELECT count(*), {whole_row:q} FROM {sql.SQL(name):q} {sql.SQL(condition):q}"
        ((count, total),) = await fetch_rows(link, query)
        found |= {name: (count, total)} if count else {}
    return found


async def copy_table(source: Connection, copy: Connection, table: ImportedTable) -> None:
    """Replace a table's rows in one transaction.  Triggers and foreign keys must be off."""
    name = Identifier(table.schema, table.name)
    columns = t"({_column_list_sql(table):q})" if table.columns else t""
    encoding = await fetch_value(source, "SHOW server_encoding")
    out = sql.as_bytes(t"COPY {name:i} {columns:q} TO STDOUT (ENCODING {encoding:l})", source)
    into = sql.as_bytes(t"COPY {name:i} {columns:q} FROM STDIN (ENCODING {encoding:l})", copy)
    triggers = t"SELECT tgname, tgenabled FROM pg_trigger WHERE tgrelid = {name.as_string():l}::regclass"
    async with copy.transaction():
        firing = await fetch_rows(copy, triggers + t" AND tgenabled IN ('A', 'R')")
        for trigger, _ in firing:
            await fetch_rows(copy, t"ALTER TABLE ONLY {name:i} DISABLE TRIGGER {trigger:i}")
        await fetch_rows(copy, t"DELETE FROM ONLY {name:i}")
        for setting in (*READING_TEXT, "lc_monetary"):
            await fetch_rows(copy, t"SELECT set_config({setting:l}, {EXACT_TEXT[setting]:l}, true)")
        async with source.cursor().copy(out) as reading, copy.cursor().copy(into) as writing:
            async for data in reading:
                await writing.write(data)
        for trigger, kind in firing:
            when = t"ALWAYS" if kind == "A" else t"REPLICA"
            await fetch_rows(copy, t"ALTER TABLE ONLY {name:i} ENABLE {when:q} TRIGGER {trigger:i}")
    await fetch_rows(copy, t"ANALYZE {name:i}")


async def copy_large_objects(source: Connection, copy: Connection, oids: Sequence[str], owner: str) -> None:
    """Make these large objects as they are on the source, which may have deleted them."""
    exists = "SELECT oid FROM pg_largeobject_metadata WHERE oid = {}::oid"
    for oid in oids:
        async with copy.transaction():
            await fetch_rows(copy, t"SET LOCAL ROLE {owner:i}")
            if await fetch_column(copy, exists, oid):
                await fetch_rows(copy, t"SELECT lo_unlink({oid:l}::oid)")
            if await fetch_column(source, exists, oid):
                data = await fetch_value(source, t"SELECT lo_get({oid:l}::oid)")
                await copy.execute("SELECT lo_from_bytea(%s::oid, %b)", (oid, data))


async def read_sequence_positions(
    link: Connection, sequences: Sequence[tuple[str, str]]
) -> dict[str, tuple[int, bool]]:
    """Read where each sequence stands.  The keys are quoted names."""
    found = {}
    for each in sequences:
        ((last, is_called),) = await fetch_rows(link, t"SELECT last_value, is_called FROM {Identifier(*each):i}")
        found[Identifier(*each).as_string()] = (last, is_called)
    return found


async def set_sequence_positions(copy: Connection, wanted: Mapping[str, tuple[int, bool]]) -> None:
    """Move the copy's sequences to these positions."""
    async with copy.transaction():
        for name, (last, is_called) in wanted.items():
            await fetch_rows(copy, t"SELECT setval({name:l}, {last:l}, {is_called:l})")


async def refresh_views(copy: Connection, views: Sequence[ImportedTable]) -> None:
    """Compute these materialized views.

    A function can hide that one view reads another.  So all are emptied first, and a view that
    meets an empty one waits for the next round.
    """
    waiting = [Identifier(each.schema, each.name) for each in views]
    for name in waiting:
        await fetch_rows(copy, t"REFRESH MATERIALIZED VIEW {name:i} WITH NO DATA")
    while waiting:
        later = []
        for name in waiting:
            try:
                await fetch_rows(copy, t"REFRESH MATERIALIZED VIEW {name:i}")
            except psycopg.errors.ObjectNotInPrerequisiteState:
                later.append(name)
                if len(later) == len(waiting):
                    raise
        waiting = later
