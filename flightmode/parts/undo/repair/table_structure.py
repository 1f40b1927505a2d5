"""Reads what an undo must know about tables: columns, keys, foreign keys and triggers."""

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.postgres.sql.templates import quote_qualified_name

_RELATIONS: Final = """
SELECT c.oid, n.nspname, c.relname, pg_get_userbyid(c.relowner), c.relkind::text,
  coalesce(pg_relation_filenode(c.oid), 0), coalesce(pg_partition_root(c.oid)::oid, c.oid),
  c.relpersistence = 'p', c.xmin::text::bigint
FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p', 'm') AND c.relpersistence <> 't'
"""
_COLUMNS: Final = """
SELECT attname, format_type(atttypid, atttypmod), attgenerated <> '' FROM pg_attribute
WHERE attrelid = {table} AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""
_USER_TRIGGERS: Final = """
SELECT DISTINCT tgname, tgtype & 2 = 0 FROM pg_trigger
WHERE coalesce(pg_partition_root(tgrelid)::oid, tgrelid) = {table}
  AND NOT tgisinternal AND tgenabled IN ('O', 'A') ORDER BY 1
"""
_OPERATOR: Final = "format('OPERATOR(%s.%s)', o.oprnamespace::regnamespace, o.oprname)"
_KEYS: Final = f"""
SELECT array_agg(a.attname::text ORDER BY k.at), array_agg({_OPERATOR} ORDER BY k.at)
FROM pg_index AS i
CROSS JOIN unnest(i.indkey::int2[], i.indclass::oid[]) WITH ORDINALITY AS k (number, class, at)
JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (i.indrelid, k.number)
JOIN pg_opclass AS c ON c.oid = k.class
JOIN pg_amop AS m ON (m.amopfamily, m.amoplefttype, m.amoprighttype, m.amopstrategy)
  = (c.opcfamily, c.opcintype, c.opcintype, 3)
JOIN pg_operator AS o ON o.oid = m.amopopr
WHERE i.indrelid = {{table}} AND i.indisunique AND i.indisvalid AND i.indpred IS NULL
  AND NOT i.indisexclusion AND a.attnotnull AND a.attgenerated = '' AND NOT EXISTS (
    SELECT FROM pg_constraint
    WHERE (conrelid, contype, conkey[1]) = (i.indrelid, 'n', a.attnum) AND NOT convalidated)
GROUP BY i.indexrelid, i.indisprimary, i.indnkeyatts HAVING count(*) = i.indnkeyatts
ORDER BY i.indisprimary DESC, i.indexrelid
"""
"""Lists the unique keys that identify every row, with the equality operator of each column."""

_FOREIGN_KEYS: Final = f"""
SELECT f.conname, f.conrelid, f.confrelid,
  array_agg(child.attname::text ORDER BY k.at), array_agg(parent.attname::text ORDER BY k.at),
  array_agg((SELECT {_OPERATOR} FROM pg_operator AS o WHERE o.oid = k.mixed) ORDER BY k.at),
  array_agg((SELECT {_OPERATOR} FROM pg_operator AS o WHERE o.oid = k.own) ORDER BY k.at),
  f.convalidated
FROM pg_constraint AS f
CROSS JOIN unnest(f.conkey, f.confkey, f.conpfeqop, f.conppeqop)
  WITH ORDINALITY AS k (child, parent, mixed, own, at)
JOIN pg_attribute AS child ON (child.attrelid, child.attnum) = (f.conrelid, k.child)
JOIN pg_attribute AS parent ON (parent.attrelid, parent.attnum) = (f.confrelid, k.parent)
WHERE f.contype = 'f' AND f.conparentid = 0 AND f.oid IN (SELECT tgconstraint FROM pg_trigger)
GROUP BY f.oid
"""
_TRIGGERS: Final = """
SELECT t.tgrelid, t.tgname, t.tgenabled::text, t.tgisinternal
FROM pg_trigger AS t LEFT JOIN pg_constraint AS c ON c.oid = t.tgconstraint
WHERE CASE WHEN c.contype IN ('p', 'u', 'x') THEN t.tgenabled = 'O'
  ELSE t.tgenabled IN ('A', 'R') AND NOT t.tgisinternal END
"""


@dataclass(frozen=True, slots=True)
class UndoRelation:
    """A table, a partition or a materialized view."""

    oid: int
    schema: str
    name: str
    owner: str = ""
    kind: str = "r"
    node: int = 0
    root: int = 0
    """The top of its tree of partitions, or itself."""
    logged: bool = True
    xmin: int = 0
    """The transaction that last changed its row in pg_class, as TRUNCATE does."""

    @property
    def label(self) -> str:
        return f"{self.schema}.{self.name}"

    @property
    def quoted_name(self) -> str:
        return quote_qualified_name(self.schema, self.name)

    @property
    def from_clause_name(self) -> str:
        """Its name in a statement.  It includes partitions, but no tables that inherit from it."""
        return ("" if self.kind == "p" else "ONLY ") + self.quoted_name


@dataclass(frozen=True, slots=True)
class RowKey:
    """The columns that identify a row."""

    columns: tuple[str, ...]
    operators: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class TableStructure:
    """The columns of a table, without the generated ones, and its keys, the best first."""

    types: dict[str, str]
    keys: tuple[RowKey, ...]
    generated: tuple[str, ...] = ()
    triggers: tuple[tuple[str, bool], ...] = ()
    """The name of each of the user's triggers, and whether it fires after the change."""


@dataclass(frozen=True, slots=True)
class ForeignKey:
    """A foreign key, with the operators that compare a parent to a child and to a parent."""

    name: str
    child: UndoRelation
    parent: UndoRelation
    child_columns: list[str]
    parent_columns: list[str]
    to_child: list[str]
    to_parent: list[str]
    is_valid: bool = True


@dataclass(frozen=True, slots=True)
class UndoTrigger:
    """A trigger that `session_replication_role = replica` treats wrongly for an undo.

    Either it is the user's, and fires all the same.  Or it checks a deferrable unique constraint,
    and would not fire.
    """

    table: UndoRelation
    name: str
    enabled: str
    is_check: bool


async def read_relations(database: UndoDatabase) -> dict[int, UndoRelation]:
    return {row[0]: UndoRelation(*row) for row in await database.query_catalogs(_RELATIONS)}


async def read_table_structure(database: UndoDatabase, table: UndoRelation) -> TableStructure:
    async with database.connect() as session:
        queries = (each.format(table=table.oid) for each in (_COLUMNS, _KEYS, _USER_TRIGGERS))
        columns, keys, hooks = [await session.query(each) for each in queries]
    return TableStructure(
        {name: kind for name, kind, is_generated in columns if not is_generated},
        tuple(RowKey(tuple(names), tuple(how)) for names, how in keys),
        tuple(name for name, _, is_generated in columns if is_generated),
        tuple(hooks),
    )


async def read_foreign_keys(database: UndoDatabase, every: dict[int, UndoRelation]) -> list[ForeignKey]:
    return [
        ForeignKey(name, every[child], every[parent], *rest)
        for name, child, parent, *rest in await database.query_catalogs(_FOREIGN_KEYS)
        if child in every and parent in every
    ]


async def read_triggers(
    database: UndoDatabase, every: dict[int, UndoRelation], roots: Collection[int]
) -> list[UndoTrigger]:
    return [
        UndoTrigger(every[table], *rest)
        for table, *rest in await database.query_catalogs(_TRIGGERS)
        if table in every and every[table].root in roots
    ]
