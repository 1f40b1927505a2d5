"""Takes constraints off the copy while rows arrive that the source holds legally.

Old rows may break a NOT VALID constraint.  They may also break a valid CHECK that reads the clock,
and a CHECK that reads another table fails until that table has arrived.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Final

import psycopg
from psycopg.sql import Identifier

from flightmode.parts.imports.postgres.connections import fetch_rows
from flightmode.parts.imports.postgres.fact_types import ImportedTable
from flightmode.postgres.sql.connection import Connection

FRAGILE: Final = """
SELECT concat(target, ' ', name), format('ALTER %s DROP CONSTRAINT %s', target, name),
  format('ALTER %s ADD CONSTRAINT %s %s', target, name, pg_get_constraintdef(oid)),
  format('COMMENT ON CONSTRAINT %s ON %s IS %L', name,
    CASE WHEN contypid = 0 THEN conrelid::regclass::text ELSE target END,
    obj_description(oid, 'pg_constraint'))
FROM pg_constraint, quote_ident(conname) AS name, coalesce(
  'TABLE ' || nullif(conrelid, 0)::regclass, 'DOMAIN ' || contypid::regtype) AS target
WHERE contype IN ('c', 'n') AND coninhcount = 0
  AND pg_has_role(coalesce((SELECT relowner FROM pg_class AS c WHERE c.oid = conrelid),
    (SELECT typowner FROM pg_type AS t WHERE t.oid = contypid)), 'USAGE')
  AND (NOT convalidated OR contypid = 0 AND (conbin::text ~ 'SQLVALUEFUNCTION|COERCEVIAIO'
    OR EXISTS (SELECT FROM regexp_matches(conbin::text, 'funcid ([0-9]+)', 'g') AS called
      JOIN pg_proc AS p ON p.oid = called[1]::oid WHERE provolatile <> 'i' OR p.oid >= 16384)))
"""
"""Dropping a parent's constraint shows those that its children have of their own."""
_OF_TABLES: Final = """
  AND (NOT convalidated OR conrelid IN (WITH RECURSIVE family (oid) AS (
    SELECT unnest({}::regclass[])::oid
    UNION SELECT inhparent FROM pg_inherits JOIN family ON inhrelid = family.oid) TABLE family))
"""
"""Adding a valid constraint reads its table, which costs downtime."""
EXACT_CONSTANTS: Final = """
SET LOCAL extra_float_digits = 3; SET LOCAL DateStyle = ISO; SET LOCAL IntervalStyle = postgres
"""


@asynccontextmanager
async def suspend_constraints(
    copy: Connection, tell_unproven: Callable[[str], None], tables: Sequence[ImportedTable]
) -> AsyncIterator[None]:
    """Drop such constraints of these tables, and add them again if the block succeeds.

    One that old rows break comes back as NOT VALID.  It then checks new rows, as on the source.
    """
    dropped = list[tuple[str, ...]]()
    while found := await _find_fragile_constraints(copy, tables):
        for _, drop, *_ in found:
            await copy.execute(drop.encode())
        dropped += found
    yield
    for label, _, add, comment in reversed(dropped):
        try:
            async with copy.transaction():
                await copy.execute(add.encode())
        except psycopg.errors.CheckViolation:
            await copy.execute(f"{add} NOT VALID".encode())
            tell_unproven(label.removeprefix("TABLE "))
        await copy.execute(comment.encode())


async def _find_fragile_constraints(copy: Connection, tables: Sequence[ImportedTable]) -> list[tuple[str, ...]]:
    async with copy.transaction(force_rollback=True):
        await copy.execute(EXACT_CONSTANTS)
        names = [Identifier(each.schema, each.name).as_string() for each in tables]
        return await fetch_rows(copy, FRAGILE + _OF_TABLES, names)
