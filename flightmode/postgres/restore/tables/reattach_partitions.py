"""Attaches a restored partition although the default partition has got its rows since the drop."""

import re
from dataclasses import replace
from typing import Final

from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.run_superuser_queries import relation_oid_sql
from flightmode.postgres.restore.unprivileged_session import Restorer
from flightmode.postgres.sql.row_transfer_session import EXACT_TEXT

_NAME: Final = r'(?:"[^"]*"|[^" ])+'
_ATTACH: Final = re.compile(rf"ALTER TABLE ONLY ({_NAME}) ATTACH PARTITION {_NAME} (FOR VALUES .*);", re.DOTALL)
_PARENT: Final = """
SELECT pg_get_partkeydef(partrelid), (
  SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
  WHERE attrelid = partrelid AND attnum > 0 AND NOT attisdropped AND attgenerated = '')
FROM pg_partitioned_table WHERE partrelid = {} AND partdefid <> 0 AND NOT EXISTS (
  SELECT FROM pg_partition_tree(partrelid) JOIN pg_trigger AS t ON tgrelid = relid
  WHERE tgenabled IN ('A', 'R') OR tgfoid = 'unique_key_recheck'::regproc)
"""
"""Rows don't move if a trigger would see it, or if a deferrable key would not be checked."""
_TEXT: Final = ("array_nulls", "xmloption", "standard_conforming_strings")


async def attach_over_default(restorer: Restorer, statement: str, rights: StatementRights) -> int | None:
    """Move the rows that belong into the partition, and attach it.  Raises psycopg.Error.

    Return how many rows moved, or None if this can't help.
    """
    if (parsed := _ATTACH.fullmatch(statement)) is None:
        return None
    parent, bound = parsed.groups()
    if not (found := await restorer.session.query(_PARENT.format(relation_oid_sql(parent)))):
        return None
    ((key, columns),) = found
    rights = replace(rights, uses_temp=True)
    ((belongs,),) = await restorer.query_with_rights(
        rights,
        f"CREATE TABLE pg_temp.restore_parent (LIKE {parent}) PARTITION BY {key}",
        f"CREATE TABLE pg_temp.restore_part PARTITION OF pg_temp.restore_parent {bound}",
        "SELECT pg_get_partition_constraintdef('pg_temp.restore_part'::regclass)",
    )
    async with restorer.use_rights(rights, {name: EXACT_TEXT[name] for name in _TEXT}) as session:
        await session.query(
            f"LOCK {parent} IN EXCLUSIVE MODE",
            "CREATE TABLE pg_temp.restore_moved AS WITH gone AS "
            f"(DELETE FROM {parent} WHERE {belongs} RETURNING {columns}) TABLE gone",
            statement,
            f"INSERT INTO {parent} ({columns}) OVERRIDING SYSTEM VALUE TABLE pg_temp.restore_moved",
        )
        moved = await session.query_value("SELECT pg_catalog.count(*) FROM pg_temp.restore_moved")
        await session.query("DROP TABLE pg_temp.restore_moved, pg_temp.restore_parent")
    return int(moved)
