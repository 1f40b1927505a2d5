"""Plans the tables of `--into`: copies that have only the columns and the rows."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import count
from string.templatelib import Template
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.postgres.restore.run_superuser_queries import build_all_rows_query
from flightmode.postgres.restore.table_restore_outcome import SourceTable
from flightmode.postgres.restore.tables.copy_rows import RowLoad
from flightmode.postgres.restore.tables.step_tracker import TableRestoreStep
from flightmode.postgres.restore.tables.verify_restored_privileges import list_reader_roles
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import render_sql

_NAME_BYTES: Final = 63
"""PostgreSQL cuts longer names, so two of them could become the same."""


@dataclass(frozen=True, slots=True)
class CopyDefinition:
    """One way to create a copy."""

    sql: str
    notes: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TableCopy:
    """A table that gets the rows of another."""

    load: RowLoad
    shapes: tuple[CopyDefinition, ...]
    """The first one that holds the rows unchanged is used."""
    grants: tuple[TableRestoreStep, ...]
    """The first one sets its owner."""


def check_schema_name(schema: str, encoding: str = "utf-8") -> None:
    """Raise RequestWrong if PostgreSQL would refuse this name for a schema, or cut it."""
    if not 0 < _encoded_length(schema, encoding) <= _NAME_BYTES or schema.startswith("pg_"):
        text = f"--into {schema!r}: a schema's name has 1 to 63 bytes, and does not begin with pg_"
        raise RequestWrong(text, hint="flightmode restore --help")


def choose_copy_names(tables: Sequence[SourceTable], encoding: str) -> list[str]:
    """Return a name for each copy.  Tables of the same name get their schema in front."""
    times = Counter(each.name for each in tables)
    taken = {name for name, number in times.items() if number == 1}
    names = list[str]()
    for each in tables:
        name = each.name
        if times[name] > 1:
            endings = (f"_{number}" if number > 1 else "" for number in count(1))
            fitting = (truncate_name(f"{each.schema}_{each.name}", end, encoding) for end in endings)
            taken.add(name := next(one for one in fitting if one not in taken))
        names.append(name)
    return names


def truncate_name(name: str, ending: str, encoding: str) -> str:
    """Shorten a name, so that it fits together with its ending."""
    while _encoded_length(name + ending, encoding) > _NAME_BYTES:
        name = name[:-1]
    return name + ending


def _encoded_length(name: str, encoding: str) -> int:
    return len(name.encode(encoding, "replace"))


def _build_columns_query(table: str) -> Template:
    """Each column with its type, and a built-in type that holds the same values."""
    return t"""
WITH RECURSIVE base (number, type, modifier) AS (
  SELECT attnum, atttypid, atttypmod FROM pg_attribute WHERE attrelid = {table}::regclass
  UNION ALL SELECT number, typbasetype, typtypmod
  FROM base JOIN pg_type ON oid = type AND typtype = 'd'
)
SELECT quote_ident(attname), format_type(atttypid, atttypmod), coalesce(
  (SELECT format_type(type, modifier) FROM base WHERE number = attnum AND type < 10000), 'text')
FROM pg_attribute WHERE attrelid = {table}::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""


def _build_owner_query(table: str) -> Template:
    return t"SELECT relowner::regrole::text FROM pg_class WHERE oid = {table}::regclass"


async def plan_copy(
    source: SourceTable, table: SourceTable, old: DataSession, today: DataSession, *, opens_schema: bool
) -> TableCopy:
    """Plan one copy.  With `opens_schema`, its readers also get access to its schema."""
    columns = await old.query(_build_columns_query(source.quoted_name))
    gone = {
        kind
        for _, kind, plain in columns
        if kind != plain and await today.query_value(t"SELECT to_regtype({kind})") is None
    }
    everything = {kind for _, kind, _ in columns}
    shapes = dict.fromkeys(_build_copy_definition(table, columns, each) for each in (gone, everything))
    names = tuple(name for name, _, _ in columns)
    rows = await build_all_rows_query(old, source.quoted_name, names)
    load = RowLoad(f"{rows} AS every", table.quoted_name, names)
    # A role that has lost its access since must not get it back through the copy.
    is_there = await today.query_value(t"SELECT to_regclass({source.quoted_name})") is not None
    session, name = (today if is_there else old), table.quoted_name
    owner = await session.query_value(_build_owner_query(source.quoted_name))
    grants = [TableRestoreStep(f"owner of the table {name}", f"ALTER TABLE {name} OWNER TO {owner};")]
    for role in await list_reader_roles(session, source):
        usage = render_sql(t"\nGRANT USAGE ON SCHEMA {table.schema:i} TO {role:raw};") * opens_schema
        grants.append(TableRestoreStep(f"grant on the table {name}", f"GRANT SELECT ON {name} TO {role};{usage}"))
    return TableCopy(load, tuple(shapes), tuple(grants))


def _build_copy_definition(
    table: SourceTable, columns: Sequence[tuple[str, ...]], replaced: set[str]
) -> CopyDefinition:
    """Describe the table with built-in types in place of the `replaced` ones."""
    types = (f"{name} {plain if kind in replaced else kind}" for name, kind, plain in columns)
    notes = (
        f"The column {name} of {table.quoted_name} has the type {plain}. Its type was {kind}, which "
        "may be gone or changed."
        for name, kind, plain in columns
        if kind in replaced and kind != plain
    )
    return CopyDefinition(f"CREATE TABLE {table.quoted_name} ({', '.join(types)})", tuple(notes))
