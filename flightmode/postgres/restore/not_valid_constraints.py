"""Lets old rows pass the constraints that are `NOT VALID`.

Such a row is legal where it stands, but PostgreSQL would refuse it as a new one.  Dropping and
adding the constraint would block all readers, and lose its state in partitions and children.  So
the catalog hides it inside of our transaction, where no other session sees that.
"""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from typing import Final

from flightmode.postgres.restore.unprivileged_session import Restorer

_FOUND: Final = """
SELECT oid, contype::text, conrelid, conkey[1] FROM pg_constraint
WHERE NOT convalidated AND contype IN ('c', 'n') AND {}
"""
"""The type `n` is a NOT NULL constraint, which can be `NOT VALID` since PostgreSQL 18."""
_OF_TABLES: Final = "coalesce(pg_partition_root(conrelid)::oid, conrelid) = ANY (ARRAY{}::oid[])"


@asynccontextmanager
async def hide_not_valid_constraints(restorer: Restorer, tables: Collection[int] | None = None) -> AsyncIterator[None]:
    """Hide those of these tables, or else those of all domains.  Roll back after an error."""
    which = "contypid <> 0" if tables is None else _OF_TABLES.format([*tables])
    found = await restorer.session.query(_FOUND.format(which))
    await restorer.run_privileged(*(each for one in found for each in _toggle_constraint_sql(*one, is_on=False)))
    yield
    await restorer.run_privileged(*(each for one in found for each in _toggle_constraint_sql(*one, is_on=True)))


def _toggle_constraint_sql(oid: int, kind: str, table: int, column: int | None, *, is_on: bool) -> list[str]:
    """PostgreSQL ignores a constraint of the type `t`, because a trigger does its work."""
    statements = [f"UPDATE pg_constraint SET contype = '{kind if is_on else 't'}' WHERE oid = {oid}"]
    if table and kind == "c":
        change = f"relchecks = relchecks {'+' if is_on else '-'} 1"
        statements.append(f"UPDATE pg_class SET {change} WHERE oid = {table}")
    elif table:
        where = f"attrelid = {table} AND attnum = {column}"
        statements.append(f"UPDATE pg_attribute SET attnotnull = {is_on} WHERE {where}")
    return statements
