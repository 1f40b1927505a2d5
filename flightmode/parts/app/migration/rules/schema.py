"""Decides whether code that was written for one schema can fail on another.  Pure.

The guard can't know which tables the code uses, so every table counts.
"""

import json
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Final

_TABLES: Final = """
SELECT pg_catalog.json_agg(pg_catalog.json_build_array(o.oid::pg_catalog.int8, n.nspname, c.relname, (
    SELECT pg_catalog.json_agg(pg_catalog.json_build_array(
        attname, atttypid, atttypmod, attnotnull, atthasdef OR attidentity <> ''))
    FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)))
FROM ({oids}) o (oid)
LEFT JOIN pg_catalog.pg_class c ON c.oid = o.oid AND {is_used}
LEFT JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace"""
_IS_USED: Final = "relkind IN ('r', 'p', 'v', 'm', 'f') AND relpersistence <> 't' AND NOT relispartition"
ALL_TABLES: Final = _TABLES.format(
    oids=f"SELECT oid FROM pg_catalog.pg_class WHERE oid >= 16384 AND {_IS_USED}", is_used=_IS_USED
)
LOCKED_TABLES: Final = _TABLES.format(
    oids="SELECT relation FROM pg_catalog.pg_locks"
    " WHERE pid = pg_catalog.pg_backend_pid() AND locktype = 'relation' AND mode = 'AccessExclusiveLock'",
    is_used=_IS_USED,
)
"""The tables that this transaction may have changed or dropped.  It is quick in a database with many tables."""
_CHANGING_TAGS: Final = ("ALTER", "DROP", "DO", "CALL")
_LOOKS_INCOMPATIBLE: Final = re.compile(
    r"\bALTER\s+(TABLE|VIEW|MATERIALIZED|FOREIGN|SCHEMA)\b"
    r".*\b(DROP(?!\s+(CONSTRAINT|NOT)\b)|RENAME|TYPE|NOT\s+NULL|SET\s+SCHEMA)\b"
    r"|\bDROP\s+(TABLE|VIEW|MATERIALIZED|FOREIGN|SCHEMA)\b",
    re.IGNORECASE | re.DOTALL,
)


@dataclass(frozen=True, slots=True)
class Column:
    """The properties of a column that code may rely on."""

    type: tuple[int, int]
    """The type's OID and modifier, because even a longer varchar invalidates a prepared statement."""
    is_not_null: bool
    has_default: bool


@dataclass(frozen=True, slots=True)
class Table:
    """A table or a view."""

    name: str
    columns: Mapping[str, Column]


Catalog = Mapping[int, Table | None]
"""By OID.  None stands for a relation that is gone, or is neither a table nor a view."""


def parse_catalog(answer: str) -> Catalog:
    """Parse the result of `ALL_TABLES` or `LOCKED_TABLES`.  `answer` is empty if there are no tables."""
    catalog = dict[int, Table | None]()
    for oid, schema, name, rows in json.loads(answer or "[]"):
        columns = {row[0]: Column((row[1], row[2]), row[3], row[4]) for row in rows or ()}
        catalog[oid] = name and Table(name if schema == "public" else f"{schema}.{name}", columns)
    return catalog


def list_incompatible_changes(before: Catalog, after: Catalog, *, is_complete: bool) -> tuple[str, ...]:
    """Describe each change.  Unless `after` is complete, the tables that it doesn't mention are unchanged."""
    by_name = {table.name: table for table in after.values() if table}
    old_tables = (before.get(oid) for oid in (before if is_complete else after))
    return tuple(change for old in old_tables if old for change in _compare_table(old, by_name.get(old.name)))


def _compare_table(old: Table, new: Table | None) -> Iterator[str]:
    if new is None:
        yield f"drops or renames {old.name}"
        return
    yield from (f"drops or renames {old.name}.{name}" for name in old.columns if name not in new.columns)
    for name, column in new.columns.items():
        earlier = old.columns.get(name, Column(column.type, is_not_null=False, has_default=False))
        has_lost_default = earlier.has_default and not column.has_default
        is_new_with_default = name not in old.columns and column.has_default
        if column.type != earlier.type:
            yield f"changes the type of {old.name}.{name}"
        elif column.is_not_null and (has_lost_default or not earlier.is_not_null) and not is_new_with_default:
            yield f"requires a value for {old.name}.{name}"


def may_change_tables(tag: str) -> bool:
    """Whether the catalog must be compared after a command with this tag."""
    return tag.startswith(_CHANGING_TAGS)


def looks_incompatible(statement: str) -> bool:
    """Guess from the text.  This is for a statement that commits before the catalog can be compared."""
    return _LOOKS_INCOMPATIBLE.search(statement) is not None
