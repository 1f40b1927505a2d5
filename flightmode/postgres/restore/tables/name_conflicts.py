"""Frees the names of a restored table's indexes and sequences.

A table that was renamed keeps `orders_pkey` and `orders_id_seq`.  The application may use these
names, so the table that comes back gets them, and today's objects get new ones.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count
from typing import Final

from flightmode.postgres.restore.tables.parse_dump_entries import RELATIONS, DumpEntry
from flightmode.postgres.restore.tables.plan_data_only_copies import truncate_name
from flightmode.postgres.restore.tables.step_tracker import TableRestoreStep
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import quote_qualified_name, render_sql

_PARTS: Final = """
SELECT c.oid::regclass::text, c.oid, part.owner, t.relname, n.nspname, c.relname,
  c.relkind = 'S', part.is_serial
FROM (
  SELECT indexrelid, indrelid, false FROM pg_index
  UNION ALL SELECT objid, refobjid, deptype = 'a' FROM pg_depend
  JOIN pg_sequence ON seqrelid = objid
  WHERE classid = 'pg_class'::regclass AND refclassid = classid AND deptype IN ('a', 'i')
) AS part (oid, owner, is_serial)
JOIN pg_class AS c ON c.oid = part.oid JOIN pg_class AS t ON t.oid = part.owner
JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid >= 16384
"""
_USERS: Final = """
SELECT DISTINCT coalesce(ev_class, conrelid)::regclass::text, refobjid::regclass::text
FROM pg_depend LEFT JOIN pg_rewrite AS r ON (classid, objid) = (r.tableoid, r.oid)
LEFT JOIN pg_constraint AS c ON (classid, objid) = (c.tableoid, c.oid)
WHERE refclassid = 'pg_class'::regclass AND refobjid = ANY (ARRAY{}::oid[])
  AND coalesce(ev_class, conrelid) <> refobjid ORDER BY 1
"""
"""Lists the views and the foreign keys' tables that have followed a renamed table."""
_TAKEN: Final = "SELECT relname FROM pg_class UNION SELECT conname FROM pg_constraint"


@dataclass(frozen=True, slots=True)
class _IndexOrSequence:
    """An index, or a sequence that belongs to a column."""

    oid: int
    table_oid: int
    table: str
    schema: str
    name: str
    is_sequence: bool
    is_serial: bool


@dataclass(frozen=True, slots=True)
class ConflictRenames:
    """What makes room for the restored objects."""

    entries: list[DumpEntry]
    """Those whose name becomes free no longer count as existing."""
    steps: list[TableRestoreStep]
    notes: list[str]
    sequences: dict[str, str]
    """The new name of each sequence, by its old one."""
    misled: list[TableRestoreStep]
    """Reports what uses a renamed table in place of the restored one."""


def propose_names(name: str, old_table: str, table: str, encoding: str) -> Iterator[str]:
    """Yield new names for a part of `table`: `orders_pkey` becomes `orders_new_pkey`."""
    stem = f"{table}_{name.removeprefix(f'{old_table}_')}"
    return (truncate_name(stem, f"_{number}" if number > 1 else "", encoding) for number in count(1))


async def plan_renames(
    entries: Sequence[DumpEntry], tables: Collection[int], old: DataSession, today: DataSession
) -> ConflictRenames:
    """Plan to rename today's objects that have the names of parts of these old tables."""
    now = {name: _IndexOrSequence(*rest) for name, *rest in await today.query(_PARTS)}
    taken = {*await today.query_column(_TAKEN), *await old.query_column(_TAKEN)}
    found, freed = ConflictRenames([], [], [], {}, []), set[tuple[int, int]]()
    renamed = set[int]()
    for name, *rest in await old.query(_PARTS):
        ours, theirs = _IndexOrSequence(*rest), now.get(name)
        if theirs is None or ours.table_oid not in tables:
            continue
        renamed.add(theirs.table_oid)
        if ours.is_serial and theirs.is_serial and ours.oid == theirs.oid:
            # It is the very same sequence, so both tables can share it.
            continue
        proposed = propose_names(theirs.name, ours.table, theirs.table, old.encoding)
        taken.add(new := next(each for each in proposed if each not in taken))
        kind = "sequence" if theirs.is_sequence else "index"
        rename = render_sql(t"ALTER {kind.upper():raw} {name:raw} RENAME TO {new:i};")
        found.steps.append(TableRestoreStep(f"new name of the {kind} {name}", rename, is_required=True))
        found.notes.append(f"The {kind} {name} of the table {theirs.table} is now called {new}.")
        found.sequences.update({name: quote_qualified_name(theirs.schema, new)} if theirs.is_sequence else {})
        freed.add((RELATIONS, ours.oid))
    for user, table in await today.query(_USERS.format([*renamed])):
        why = f"its query or its foreign key has followed the renamed table {table}"
        found.misled.append(TableRestoreStep(f"link from {user}", "", obstacle=why))
    found.entries.extend(replace(e, exists=False) if e.address in freed else e for e in entries)
    return found
