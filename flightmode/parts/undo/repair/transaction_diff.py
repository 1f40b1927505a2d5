"""Finds out what a transaction did, from the copy after its commit and then the copy before it."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.errors import UndoRefused
from flightmode.parts.undo.repair import row_images as images
from flightmode.parts.undo.repair import table_structure
from flightmode.parts.undo.repair.advance_sequences import OldSequence, read_old_sequences
from flightmode.parts.undo.repair.connect import UndoDatabase
from flightmode.parts.undo.repair.row_images import RowImages
from flightmode.parts.undo.repair.row_repair import ChangedTable, find_current_table, refuse_changed_columns
from flightmode.parts.undo.repair.schema_definitions import SchemaDefinition, dump_definitions
from flightmode.parts.undo.repair.table_structure import ForeignKey, UndoRelation
from flightmode.postgres.restore import large_objects
from flightmode.postgres.restore.large_objects import LargeObjects
from flightmode.postgres.restore.run_superuser_queries import build_all_rows_query
from flightmode.postgres.restore.table_restore_outcome import SourceTable
from flightmode.postgres.sql.templates import quote_qualified_name
from flightmode.postgres.wal.table_name_history import FIRST_USER_OID

_LARGE_OBJECTS: Final = {2613, 2995}
"""pg_largeobject and pg_largeobject_metadata."""
_SHOWN: Final = 5
_SCHEMAS: Final = "SELECT oid, nspname FROM pg_namespace WHERE nspname !~ '^pg_'"
_PREPARED: Final = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
_SEQUENCES: Final = "SELECT oid, xmin::text::bigint FROM pg_class WHERE relkind = 'S'"


@dataclass(frozen=True, slots=True)
class StateAfterCommit:
    """What is remembered of the later copy, which is deleted before the earlier one starts."""

    relations: dict[int, UndoRelation]
    schemas: dict[int, str]
    images: list[RowImages]
    definitions: list[SchemaDefinition] | None
    """The schema, or None if the transaction wrote to no catalog."""
    restarted: frozenset[int]
    """The sequences that the transaction has altered."""


@dataclass(frozen=True, slots=True)
class TransactionDiff:
    """All that a transaction did."""

    changed: list[ChangedTable]
    tables: list[SourceTable]
    """The dropped tables, except those that come back with their schema or their parent."""
    schemas: list[str]
    removed: list[SchemaDefinition]
    counters: list[OldSequence] = field(default_factory=list)
    orphans: dict[tuple[int, str], Path] = field(default_factory=dict)
    """The files with the values that broke a foreign key already, by today's table and its name."""
    large: LargeObjects | None = None
    """The large objects that the old rows point to, and that were removed since."""


async def _end_prepared_transactions(copy: UndoDatabase) -> None:
    """A prepared transaction keeps its locks in a restored copy."""
    for (name,) in await copy.query_catalogs(_PREPARED):
        await copy.query_catalogs(t"ROLLBACK PREPARED {name}")


async def export_after_state(
    copy: UndoDatabase, room: Path, xids: Collection[int], nodes: Collection[int]
) -> StateAfterCommit:
    """Export what the transaction wrote.  `nodes` are the files that the WAL names for it."""
    await _end_prepared_transactions(copy)
    every = await table_structure.read_relations(copy)
    touched = [each for each in every.values() if each.node in nodes or each.xmin in xids]
    if any(each.oid in _LARGE_OBJECTS for each in touched):
        raise UndoRefused("it changed large objects, which are not rows of a table")
    leaves = [each for each in touched if each.oid >= FIRST_USER_OID and each.kind != "p"]
    for each in leaves:
        if each.kind == "m":
            raise UndoRefused(f"it changed the materialized view {each.label}: refresh it instead")
        _refuse_unlogged_table(each)
    found = []
    for root in sorted({each.root for each in leaves}):
        own = tuple(each for each in leaves if each.root == root)
        replaced = frozenset(each.oid for each in own if each.xmin in xids)
        if columns := tuple((await table_structure.read_table_structure(copy, every[root])).types):
            found.append(RowImages(every[root], own, replaced, columns, room, xids=tuple(xids)))
            await copy.run_export(images.export_after_sql(found[-1]))
        else:
            raise UndoRefused(f"the table {every[root].label} has no ordinary column")
    has_ddl = any(each.oid < FIRST_USER_OID for each in touched)
    definitions = await dump_definitions(copy, room) if has_ddl else None
    restarted = frozenset(oid for oid, xmin in await copy.query_catalogs(_SEQUENCES) if xmin in xids)
    return StateAfterCommit(every, dict(await copy.query_catalogs(_SCHEMAS)), found, definitions, restarted)


def _refuse_unlogged_table(table: UndoRelation) -> None:
    if not table.logged:
        raise UndoRefused(f"the table {table.label} is unlogged, so no backup has its rows")


async def diff_with_before_state(
    copy: UndoDatabase, live: UndoDatabase, room: Path, after: StateAfterCommit
) -> TransactionDiff:
    """Export the old rows, and list what was dropped.  Raises UndoRefused."""
    await _end_prepared_transactions(copy)
    every, today = (await table_structure.read_relations(copy), await table_structure.read_relations(live))
    schemas = [name for oid, name in await copy.query_catalogs(_SCHEMAS) if oid not in after.schemas]
    gone = {oid: each for oid, each in every.items() if oid not in after.relations}
    tables = [each for each in gone.values() if each.kind != "m"]
    removed = []
    if after.definitions is not None:
        before = await dump_definitions(copy, room)
        removed = list_drops_or_refuse(before, after.definitions, schemas, has_tables=bool(tables))
    taken = {each.label for each in today.values()}
    for each in tables:
        _refuse_unlogged_table(each)
        if each.label in taken:
            text = f"a table {each.label} exists today. If it is not the old one, rename it first"
            raise UndoRefused(text)
    if created := [each.table.label for each in after.images if each.table.oid not in every]:
        raise UndoRefused(f"it created the table {created[0]}")
    named = [
        SourceTable(copy.name, each.schema, each.name, each.owner)
        for each in tables
        if each.schema not in schemas and (each.root == each.oid or each.root not in gone)
    ]
    pointed = set[int]()
    changed = [await _export_table_rows(copy, live, each, today, pointed) for each in after.images]
    roots = {find_current_table(each.table, today).oid for each in after.images}
    keys = [e for e in await table_structure.read_foreign_keys(live, today) if {e.child.root, e.parent.root} & roots]
    orphans = await _export_orphans(copy, [each for each in keys if not each.is_valid], every, room)
    filled = [one.oid for each in after.images for one in (each.table, *each.leaves)]
    async with copy.open_row_session() as old, live.connect() as now:
        counters = await read_old_sequences(old, filled, after.restarted)
        large = await large_objects.export_missing_objects(old, now, pointed, room)
    return TransactionDiff(changed, named, schemas, removed, counters, orphans, large)


def list_drops_or_refuse(
    before: Sequence[SchemaDefinition], after: Sequence[SchemaDefinition], schemas: Collection[str], *, has_tables: bool
) -> list[SchemaDefinition]:
    """Return the dropped definitions.  Raises UndoRefused for DDL that an undo can't take back.

    `schemas` were dropped.  The transaction may have created empty ones with the same names.
    """
    old, new = set(before), set(after)
    again = {name for each in schemas for name in (each, f"SCHEMA {each}")}
    made = [each for each in after if each not in old]
    if made := [each for each in made if each.schema != "-" or each.name not in again]:
        labels = ", ".join(each.label for each in made[:_SHOWN])
        raise UndoRefused(f"it created or altered {labels}. An undo takes back only rows and drops")
    removed = [each for each in before if each not in new]
    if removed and not has_tables and not schemas:
        statements = "\n".join(each.sql for each in removed)
        text = "it dropped objects that hold no rows. This SQL creates them again"
        raise UndoRefused(f"{text}:\n{statements}\n")
    return removed


async def _export_table_rows(
    copy: UndoDatabase, live: UndoDatabase, found: RowImages, today: dict[int, UndoRelation], pointed: set[int]
) -> ChangedTable:
    """Export the rows of one table, and add the large objects of its old rows to `pointed`."""
    then = await table_structure.read_table_structure(copy, found.table)
    now = await table_structure.read_table_structure(live, find_current_table(found.table, today))
    refuse_changed_columns(found.table, then, now)
    found = replace(
        found,
        key=next((each for each in then.keys if each in now.keys), None),
        generated=tuple(each for each in then.generated if each in now.generated),
    )
    async with copy.open_row_session() as old:
        await old.query(*images.export_before_sql(found))
        for rows in images.old_rows_sql(found):
            pointed |= await large_objects.find_referenced(old, found.table.quoted_name, rows)
    return ChangedTable(found, then)


async def _export_orphans(
    copy: UndoDatabase, keys: Sequence[ForeignKey], every: dict[int, UndoRelation], room: Path
) -> dict[tuple[int, str], Path]:
    """Export the values that broke these foreign keys before the transaction, and were legal."""
    files = dict[tuple[int, str], Path]()
    then = await table_structure.read_foreign_keys(copy, every) if keys else []
    for key in keys:
        named = (each for each in then if each.name == key.name)
        for old in (e for e in named if key.child.oid == e.child.oid or key.child.label == e.child.label):
            file = files[key.child.oid, key.name] = room / f"{len(files)}.orphans"
            async with copy.open_row_session() as session:
                sides = []
                for table, names in ((old.child, old.child_columns), (old.parent, old.parent_columns)):
                    columns, rows = ([quote_qualified_name(each) for each in names], table.from_clause_name)
                    if table.kind == "p":
                        rows = await build_all_rows_query(session, table.quoted_name, columns)
                    sides.append(f"SELECT ROW({', '.join(columns)})::text FROM {rows} AS t")
                await session.query(t"COPY ({' EXCEPT '.join(sides):raw}) TO {file}")
    return files
