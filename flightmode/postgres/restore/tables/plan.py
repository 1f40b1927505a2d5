"""Plans a restore of tables into one database.  Planning changes nothing on either server."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.model.text.plural import format_count
from flightmode.postgres.restore import large_objects
from flightmode.postgres.restore.large_objects import LargeObjects
from flightmode.postgres.restore.run_superuser_queries import build_all_rows_query, build_parts_query
from flightmode.postgres.restore.table_restore_outcome import RestoredTable, SourceTable, TableRestoreOutcome
from flightmode.postgres.restore.tables.advance_sequences import RestoredSequence, read_sequences
from flightmode.postgres.restore.tables.copy_rows import RowLoad, plan_row_load
from flightmode.postgres.restore.tables.name_conflicts import plan_renames
from flightmode.postgres.restore.tables.parse_dump_entries import RELATIONS, SCHEMAS, DumpEntry
from flightmode.postgres.restore.tables.plan_data_only_copies import (
    TableCopy,
    check_schema_name,
    choose_copy_names,
    plan_copy,
)
from flightmode.postgres.restore.tables.select_dependent_objects import (
    RestoreSelection,
    select_everything,
    select_with_dependencies,
)
from flightmode.postgres.restore.tables.step_tracker import StepTracker, TableRestoreStep
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import quote_qualified_name, render_sql
from flightmode.shell_template import sh

BESIDE: Final = "restored"
"""The schema that we propose for old rows."""

_IN_SCHEMA: Final = """
SELECT oid, relname, pg_get_userbyid(relowner) FROM pg_class
WHERE relnamespace = {} AND relkind IN ('r', 'p') ORDER BY relispartition, relname
"""
_OF_EXTENSIONS: Final = """
SELECT c.oid, c.oid::regclass::text, relkind = 'S', filter
FROM pg_extension, unnest(extconfig, extcondition) AS config (relation, filter)
JOIN pg_class AS c ON c.oid = relation
"""
"""Lists the tables and sequences of extensions that hold the user's data."""
_STORED: Final = """
SELECT oid::regclass::text, relpersistence = 'u' FROM pg_class
WHERE relkind = 'r' AND oid = ANY (ARRAY{}::oid[]) ORDER BY oid
"""


@dataclass(frozen=True, slots=True)
class TableRestorePlan:
    """What `Tables.apply` will do."""

    expected: TableRestoreOutcome
    """The prediction.  More can turn out missing, such as a foreign key that rows violate."""
    selection: RestoreSelection
    loads: tuple[RowLoad, ...] = ()
    copies: tuple[TableCopy, ...] = ()
    counters: tuple[RestoredSequence, ...] = ()
    large: LargeObjects | None = None
    is_whole: bool = False
    """Whether it fills a new database.  One transaction could not hold so many locks."""


def build_name_taken_error(table: SourceTable) -> RequestWrong:
    """Return the error for a table whose name is taken today."""
    other = f"{table.schema}_2" if table.schema.startswith(BESIDE) else BESIDE
    text = f"the table {table.quoted_name} already exists: add {sh(t'--into {other}')}, and compare"
    return RequestWrong(text, hint="flightmode restore --help")


async def plan_tables(
    entries: Sequence[DumpEntry],
    tables: Sequence[SourceTable],
    schemas: Sequence[str],
    old: DataSession,
    today: DataSession,
    room: Path,
) -> TableRestorePlan:
    """Plan to bring back tables and schemas under their own names.  Raises RequestWrong."""
    wanted, named, stored = await _find_requested_entries(entries, tables, schemas, old)
    oids = {each.address[1] for each in wanted.values() if each.address[0] == RELATIONS}
    renames = await plan_renames(entries, oids, old, today)
    selection = select_with_dependencies(renames.entries, wanted)
    selection = replace(
        selection,
        before_rows=(*renames.steps, *selection.before_rows),
        last=(*selection.last, *renames.misled, *await _report_unlogged_tables(old, named)),
        notes=(*renames.notes, *selection.notes),
    )
    found = await read_sequences(old, selection.relations)
    plan = TableRestorePlan(
        TableRestoreOutcome(old.database, tuple([await _count_restored_rows(old, each, each) for each in named])),
        selection,
        loads=tuple([await plan_row_load(old, each) for each in stored]),
        counters=tuple(replace(e, successor=renames.sequences.get(e.name)) for e in found),
    )
    sources = [(each.target, each.source) for each in plan.loads]
    return await _complete_plan(plan, await _find_large_objects(old, sources), old, today, room)


async def _find_requested_entries(
    entries: Sequence[DumpEntry], tables: Sequence[SourceTable], schemas: Sequence[str], old: DataSession
) -> tuple[dict[int, DumpEntry], list[SourceTable], list[str]]:
    """Return the entries to restore, the tables to report, and the names of those with rows."""
    by_address = {each.address: each for each in entries}
    wanted, named = dict[int, DumpEntry](), list(dict.fromkeys(tables))
    stored = dict[str, None]()

    async def want(table: SourceTable) -> None:
        for oid, name, kind in await old.query(build_parts_query(table.quoted_name)):
            entry = by_address.get((RELATIONS, oid))
            if entry is None or entry.exists:
                why = "belongs to an extension" if entry is None else "already exists"
                text = f"the table {name} {why}: add --into {BESIDE} to restore only the rows"
                raise RequestWrong(text, hint="flightmode restore --help")
            wanted[entry.number] = entry
            stored.update({name: None} if kind == "r" else {})

    for each in named:
        await want(each)
    for schema in schemas:
        oid = await old.query_value(t"SELECT to_regnamespace({quote_qualified_name(schema)})::oid")
        if (home := by_address.get((SCHEMAS, oid))) is None:
            raise RequestWrong(f"there was no schema {schema!r} at that moment")
        wanted[home.number] = home
        for member, name, owner in await old.query(_IN_SCHEMA.format(oid)):
            found = by_address.get((RELATIONS, member))
            if found is not None and not found.exists and found.number not in wanted:
                named.append(SourceTable(old.database, schema, name, owner))
                await want(named[-1])
    return wanted, named, [*stored]


async def plan_database(
    entries: Sequence[DumpEntry], old: DataSession, today: DataSession, room: Path
) -> TableRestorePlan:
    """Plan to fill an empty database, which has not even the schema `public`."""
    selection = select_everything(entries)
    stored = await old.query(_STORED.format([*selection.relations]))
    loads = [await plan_row_load(old, name) for name, _ in stored]
    relations = [*selection.relations]
    for oid, name, is_sequence, where in await old.query(_OF_EXTENSIONS):
        relations += [oid] if is_sequence else []
        loads += [] if is_sequence else [replace(await plan_row_load(old, name), where=where)]
    empty = (_build_unlogged_step(name) for name, is_unlogged in stored if is_unlogged)
    plan = TableRestorePlan(
        TableRestoreOutcome(old.database, ()),
        replace(selection, last=(*selection.last, *empty)),
        loads=tuple(loads),
        counters=tuple(replace(each, holders=()) for each in await read_sequences(old, relations)),
        is_whole=True,
    )
    return await _complete_plan(plan, set(await old.query_column(large_objects.ALL)), old, today, room)


async def plan_copies(
    tables: Sequence[SourceTable], schema: str, old: DataSession, today: DataSession, room: Path
) -> TableRestorePlan:
    """Plan to put the rows of tables into another schema.  Raises RequestWrong."""
    check_schema_name(schema, old.encoding)
    is_new = await today.query_value(t"SELECT to_regnamespace({quote_qualified_name(schema)})") is None
    taken, planned = list[RestoredTable](), list[TableCopy]()
    for source, name in zip(tables, choose_copy_names(tables, old.encoding), strict=True):
        table = replace(source, schema=schema, name=name)
        if await today.query_value(t"SELECT to_regclass({table.quoted_name})") is not None:
            raise build_name_taken_error(table)
        taken.append(await _count_restored_rows(old, table, source))
        planned.append(await plan_copy(source, table, old, today, opens_schema=is_new))
    make = TableRestoreStep(f"schema {schema}", render_sql(t"CREATE SCHEMA {schema:i};"), is_required=True)
    grants = tuple(step for each in planned for step in each.grants)
    last = (*grants, *await _report_unlogged_tables(old, tables))
    selection = RestoreSelection(before_rows=(make,) if is_new else (), last=last)
    plan = TableRestorePlan(TableRestoreOutcome(old.database, tuple(taken)), selection, copies=tuple(planned))
    sources = [(one.quoted_name, each.load.source) for one, each in zip(tables, planned, strict=True)]
    return await _complete_plan(plan, await _find_large_objects(old, sources), old, today, room)


async def _report_unlogged_tables(old: DataSession, tables: Sequence[SourceTable]) -> list[TableRestoreStep]:
    """Report the tables and partitions that recovery has emptied."""
    unlogged = t"WHERE relkind = 'r' AND relpersistence = 'u' ORDER BY 2"
    parts = [await old.query(t"{build_parts_query(table.quoted_name)} {unlogged}") for table in tables]
    names = dict.fromkeys(name for rows in parts for _, name, _ in rows)
    return [_build_unlogged_step(name) for name in names]


def _build_unlogged_step(name: str) -> TableRestoreStep:
    why = "the table is unlogged, so no backup has its rows"
    return TableRestoreStep(f"rows of the table {name}", "", obstacle=why)


async def _count_restored_rows(old: DataSession, table: SourceTable, source: SourceTable) -> RestoredTable:
    rows = await build_all_rows_query(old, source.quoted_name, ())
    return RestoredTable(table, await old.query_value(f"SELECT count(*) FROM {rows} AS every"), source)


async def _find_large_objects(old: DataSession, sources: Sequence[tuple[str, str]]) -> set[int]:
    return {n for each in sources for n in await large_objects.find_referenced(old, *each)}


async def _complete_plan(
    plan: TableRestorePlan, numbers: set[int], old: DataSession, today: DataSession, room: Path
) -> TableRestorePlan:
    """Add these large objects to the plan, and predict its outcome."""
    large = await large_objects.export_missing_objects(old, today, numbers, room)
    last = [*plan.selection.last, *(TableRestoreStep("grant on large objects", e) for e in large.grants)]
    notes = [*plan.selection.notes]
    if large.count:
        notes.append(f"Also back under the old numbers: {format_count(large.count, 'large object')}.")
    if changed := await large_objects.find_changed(old, today, numbers):
        what = f"old contents of the large objects {large_objects.format_first_oids(changed)}"
        last.append(TableRestoreStep(what, "", obstacle="they were changed since, and stay as they are"))
    then, now = [set(await each.query_column(large_objects.ALL)) for each in (old, today)]
    if gone := then - now - numbers:
        notes.append(
            f"These large objects are gone too: {large_objects.format_first_oids(gone)}. No restored "
            "column of the type oid or lo points to them, so they did not come back."
        )
    selection = replace(plan.selection, last=tuple(last), notes=tuple(notes))
    tally = StepTracker()
    for step in (*selection.before_rows, *selection.with_rows, *selection.after_rows, *selection.last):
        if tally.should_try(step):
            tally.record_success(step)
    expected = replace(
        plan.expected, objects=tuple(tally.objects), missing=tally.missing_objects, notes=selection.notes
    )
    return replace(plan, expected=expected, selection=selection, large=large)
