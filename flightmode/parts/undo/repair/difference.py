"""Finds out what a transaction did, from the copy after its commit and then the copy before it."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from flightmode.errors import UndoRefused
from flightmode.parts.undo.changes.catalogs import FIRST_USER_OID
from flightmode.parts.undo.repair import images, shape
from flightmode.parts.undo.repair.connect import Database
from flightmode.parts.undo.repair.counters import OldCounter, read_counters
from flightmode.parts.undo.repair.definitions import Definition, definitions_of
from flightmode.parts.undo.repair.images import Images
from flightmode.parts.undo.repair.repair import Changed, check_columns, same_table
from flightmode.parts.undo.repair.shape import ForeignKey, Relation
from flightmode.postgres.restore import large_objects
from flightmode.postgres.restore.large_objects import LargeObjects
from flightmode.postgres.restore.outcome import Table, written
from flightmode.postgres.restore.queries import select_all_rows
from flightmode.postgres.sql.session import literal

_LARGE_OBJECTS: Final = {2613, 2995}
"""pg_largeobject and pg_largeobject_metadata."""
_SHOWN: Final = 5
_SCHEMAS: Final = "SELECT oid, nspname FROM pg_namespace WHERE nspname !~ '^pg_'"
_PREPARED: Final = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()"
_SEQUENCES: Final = "SELECT oid, xmin::text::bigint FROM pg_class WHERE relkind = 'S'"


@dataclass(frozen=True, slots=True)
class After:
    """What is remembered of the later copy, which is deleted before the earlier one is made."""

    relations: dict[int, Relation]
    schemas: dict[int, str]
    images: list[Images]
    definitions: list[Definition] | None
    """The schema, or None if the transaction wrote to no catalog."""
    restarted: frozenset[int]
    """The sequences that the transaction has altered."""


@dataclass(frozen=True, slots=True)
class Difference:
    """All that a transaction did."""

    changed: list[Changed]
    tables: list[Table]
    """The dropped tables, except those that come back with their schema or their parent."""
    schemas: list[str]
    removed: list[Definition]
    counters: list[OldCounter] = field(default_factory=list)
    orphans: dict[tuple[int, str], Path] = field(default_factory=dict)
    """The files with the values that broke a foreign key already, by today's table and its name."""
    large: LargeObjects | None = None
    """The large objects that the old rows point to, and that were removed since."""


async def _end_prepared(copy: Database) -> None:
    """A prepared transaction keeps its locks in a restored copy."""
    for (name,) in await copy.ask(_PREPARED):
        await copy.ask(f"ROLLBACK PREPARED {literal(name)}")


async def look_after(
    copy: Database, room: Path, xids: Collection[int], nodes: Collection[int]
) -> After:
    """Export what the transaction wrote.  `nodes` are the files that the WAL names for it."""
    await _end_prepared(copy)
    every = await shape.relations_of(copy)
    touched = [each for each in every.values() if each.node in nodes or each.xmin in xids]
    if any(each.oid in _LARGE_OBJECTS for each in touched):
        raise UndoRefused("it changed large objects, which are not rows of a table")
    leaves = [each for each in touched if each.oid >= FIRST_USER_OID and each.kind != "p"]
    for each in leaves:
        if each.kind == "m":
            raise UndoRefused(f"it changed the materialized view {each.label}: refresh it instead")
        _check_logged(each)
    found = []
    for root in sorted({each.root for each in leaves}):
        own = tuple(each for each in leaves if each.root == root)
        replaced = frozenset(each.oid for each in own if each.xmin in xids)
        if columns := tuple((await shape.shape_of(copy, every[root])).types):
            found.append(Images(every[root], own, replaced, columns, room, xids=tuple(xids)))
            await copy.export(images.from_after(found[-1]))
        else:
            raise UndoRefused(f"the table {every[root].label} has no ordinary column")
    has_ddl = any(each.oid < FIRST_USER_OID for each in touched)
    definitions = await definitions_of(copy, room) if has_ddl else None
    restarted = frozenset(oid for oid, xmin in await copy.ask(_SEQUENCES) if xmin in xids)
    return After(every, dict(await copy.ask(_SCHEMAS)), found, definitions, restarted)


def _check_logged(table: Relation) -> None:
    if not table.logged:
        raise UndoRefused(f"the table {table.label} is unlogged, so no backup has its rows")


async def look_before(copy: Database, live: Database, room: Path, after: After) -> Difference:
    """Export the old rows, and list what was dropped.  Raises UndoRefused."""
    await _end_prepared(copy)
    every, today = await shape.relations_of(copy), await shape.relations_of(live)
    schemas = [name for oid, name in await copy.ask(_SCHEMAS) if oid not in after.schemas]
    gone = {oid: each for oid, each in every.items() if oid not in after.relations}
    tables = [each for each in gone.values() if each.kind != "m"]
    removed = []
    if after.definitions is not None:
        before = await definitions_of(copy, room)
        removed = only_drops(before, after.definitions, schemas, has_tables=bool(tables))
    for each in tables:
        _check_logged(each)
        if each.label in {one.label for one in today.values()}:
            text = f"a table {each.label} exists today. If it is not the old one, rename it first"
            raise UndoRefused(text)
    if created := [each.table.label for each in after.images if each.table.oid not in every]:
        raise UndoRefused(f"it created the table {created[0]}")
    named = [
        Table(copy.name, each.schema, each.name, each.owner)
        for each in tables
        if each.schema not in schemas and (each.root == each.oid or each.root not in gone)
    ]
    pointed = set[int]()
    changed = [await _export(copy, live, each, today, pointed) for each in after.images]
    roots = {same_table(each.table, today).oid for each in after.images}
    keys = [
        e for e in await shape.foreign_keys(live, today) if {e.child.root, e.parent.root} & roots
    ]
    orphans = await _export_orphans(copy, [each for each in keys if not each.is_valid], every, room)
    filled = [one.oid for each in after.images for one in (each.table, *each.leaves)]
    async with copy.read_rows() as old, live.connect() as now:
        counters = await read_counters(old, filled, after.restarted)
        large = await large_objects.export_gone(old, now, pointed, room)
    return Difference(changed, named, schemas, removed, counters, orphans, large)


def only_drops(
    before: Sequence[Definition],
    after: Sequence[Definition],
    schemas: Collection[str],
    *,
    has_tables: bool,
) -> list[Definition]:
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


async def _export(
    copy: Database, live: Database, found: Images, today: dict[int, Relation], pointed: set[int]
) -> Changed:
    """Export the rows of one table, and add the large objects of its old rows to `pointed`."""
    then = await shape.shape_of(copy, found.table)
    now = await shape.shape_of(live, same_table(found.table, today))
    check_columns(found.table, then, now)
    found = replace(
        found,
        key=next((each for each in then.keys if each in now.keys), None),
        generated=tuple(each for each in then.generated if each in now.generated),
    )
    async with copy.read_rows() as old:
        await old.ask(*images.from_before(found))
        for rows in images.old_rows(found):
            pointed |= await large_objects.find_referenced(old, found.table.written, rows)
    return Changed(found, then)


async def _export_orphans(
    copy: Database, keys: Sequence[ForeignKey], every: dict[int, Relation], room: Path
) -> dict[tuple[int, str], Path]:
    """Export the values that broke these foreign keys before the transaction, and were legal."""
    files = dict[tuple[int, str], Path]()
    then = await shape.foreign_keys(copy, every) if keys else []
    for key in keys:
        named = (each for each in then if each.name == key.name)
        for old in (
            e for e in named if key.child.oid == e.child.oid or key.child.label == e.child.label
        ):
            file = files[key.child.oid, key.name] = room / f"{len(files)}.orphans"
            async with copy.read_rows() as session:
                sides = []
                for table, names in (
                    (old.child, old.child_columns),
                    (old.parent, old.parent_columns),
                ):
                    columns, rows = [written(each) for each in names], table.source
                    if table.kind == "p":
                        rows = await select_all_rows(session, table.written, columns)
                    sides.append(f"SELECT ROW({', '.join(columns)})::text FROM {rows} AS t")
                await session.ask(f"COPY ({' EXCEPT '.join(sides)}) TO {literal(file)}")
    return files
