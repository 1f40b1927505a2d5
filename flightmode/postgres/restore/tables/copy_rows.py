"""Copies the rows of one table between the servers, and checks that they arrived unchanged."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from string.templatelib import Template
from typing import Final

from flightmode.postgres.restore.choose_executing_role import StatementRights
from flightmode.postgres.restore.run_superuser_queries import relation_oid_sql
from flightmode.postgres.restore.unprivileged_session import Restorer
from flightmode.postgres.sql.row_transfer_session import READING_TEXT, DataSession

_DIGEST: Final = """
SELECT count(*), sum(
  ('x' || left(encode(sha256(textsend(ROW({})::text)), 'hex'), 15))::bit(60)::bigint
) FROM {}
"""
"""The sum of the rows' hashes does not depend on their order."""
_PUBLICATIONS: Final = """
SELECT DISTINCT quote_ident(pubname) FROM pg_publication_tables
JOIN pg_namespace AS n ON nspname = schemaname
JOIN pg_class AS c ON (relnamespace, relname) = (n.oid, tablename), unnest(ARRAY[{}]::oid[]) AS t
WHERE c.oid IN (SELECT t UNION SELECT pg_partition_ancestors(t)::oid) ORDER BY 1
"""


class RowsDiffer(Exception):
    """The cluster has stored other rows than it was given."""


@dataclass(frozen=True, slots=True)
class RowLoad:
    """The rows of one table."""

    source: str
    """What follows `FROM` in the restored server."""
    target: str
    columns: tuple[str, ...]
    generated: tuple[str, ...] = ()
    """The columns that the target computes by itself."""
    where: str = ""
    """The clause that chooses the user's rows in a table of an extension."""


def _build_columns_query(table: str) -> Template:
    return t"""
SELECT quote_ident(attname), attgenerated <> '' FROM pg_attribute
WHERE attrelid = {table}::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum
"""


async def plan_row_load(old: DataSession, table: str) -> RowLoad:
    """Describe the rows of a table that comes back under its own name."""
    columns = await old.query(_build_columns_query(table))
    generated = tuple(name for name, is_generated in columns if is_generated)
    return RowLoad(f"ONLY {table}", table, tuple(name for name, _ in columns), generated)


async def list_publications(today: DataSession, tables: Sequence[str]) -> list[str]:
    """Return the publications that send the changes of any of these tables."""
    query = _PUBLICATIONS.format(", ".join(map(relation_oid_sql, tables)))
    return [name for (name,) in await today.query(query)]


async def copy_rows(load: RowLoad, old: DataSession, restorer: Restorer, room: Path) -> None:
    """Fill an empty table.  Raises RowsDiffer and psycopg.Error."""
    await _transfer_rows(load, old, restorer, room / "rows")
    await _verify_rows(load, old, restorer)


async def copy_view_rows(view: str, old: DataSession, restorer: Restorer, room: Path) -> None:
    """Give a new materialized view its old rows.  Raises like `copy_rows`.  Needs a transaction.

    A refresh would give other rows if the view was not up to date, or if its query reads the clock.
    PostgreSQL stores it as a table, but takes rows only while the catalog calls it one.
    """
    load = await plan_row_load(old, view)
    # The user's code runs in between, and could give the name to another relation.
    oid = await restorer.session.query_value(f"SELECT {relation_oid_sql(view)}")
    change, where = "UPDATE pg_class SET relkind", f"WHERE oid = {oid}"
    await restorer.run_privileged(f"{change} = 'r' {where}")
    await _transfer_rows(load, old, restorer, room / "rows")
    await restorer.run_privileged(f"{change} = 'm', relispopulated = true {where}")
    await _verify_rows(load, old, restorer)


async def _verify_rows(load: RowLoad, old: DataSession, restorer: Restorer) -> None:
    columns = ", ".join(load.columns)
    # The rollback releases the table's locks, of which a whole database has too many.
    async with old.link.transaction(force_rollback=True):
        given = await old.query(_DIGEST.format(columns, f"{load.source} {load.where}"))
    arrived = _DIGEST.format(columns, f"ONLY {load.target} {load.where}")
    if await restorer.query_with_rights(StatementRights(changes=(load.target,)), arrived) != given:
        raise RowsDiffer(
            f"the rows that arrived in {load.target} differ from those of that moment: a type, a "
            "function or a setting that it uses may have changed"
        )


async def _transfer_rows(load: RowLoad, old: DataSession, restorer: Restorer, file: Path) -> None:
    """Pass the rows through a file, because Python is too slow to handle each row.

    Subscribers don't get the rows.  They have not dropped the table, or never had it, so the rows
    would stop their replication.  PostgreSQL publishes nothing of a table while it is unlogged.
    """
    given = ", ".join(each for each in load.columns if each not in load.generated)
    target = load.target
    is_hidden = bool(await list_publications(restorer.session, [target]))
    rights = StatementRights(changes=(target,), alters=(target,) if is_hidden else ())
    async with restorer.use_rights(rights, READING_TEXT) as today:
        # The text of an amount of money is read right only in the locale that wrote it.
        money = await today.query_value("SHOW lc_monetary")
        async with old.link.transaction(force_rollback=True):
            rows = f"SELECT {given} FROM {load.source} {load.where}"
            await old.query(t"SET LOCAL lc_monetary = {money}", t"COPY ({rows:raw}) TO {file}")
        if is_hidden:
            await today.query(f"ALTER TABLE {target} SET UNLOGGED")
        await restorer.copy_from_file(f"{target} ({given})" if given else target, file)
        await asyncio.to_thread(file.unlink)
        if is_hidden:
            await today.query(f"ALTER TABLE {target} SET LOGGED")
