"""Lends the database's `search_path` to the functions of an unfinished copy.

pg_restore and a subscription's worker run with an empty `search_path`.  Since PostgreSQL 17, so
do CREATE INDEX, ANALYZE and REFRESH.  Only a function's own setting overrides that.  A lent path
includes the name of the import, which is no schema, so the catalog shows what must be taken back.

These statements only change catalogs.  The superuser runs them, because it owns the functions of
extensions.  It lends no path to a function that can run with its rights.
"""

from collections.abc import Collection, Sequence
from typing import Final

from psycopg import sql

from flightmode.parts.imports.postgres.connections import fetch_column, fetch_rows
from flightmode.postgres.sql.connection import Connection

_WITHOUT_PATH: Final = """
WITH RECURSIVE privileged (extension) AS (
  SELECT refobjid FROM pg_depend JOIN pg_proc AS p ON (p.tableoid, p.oid) = (classid, objid)
  WHERE deptype = 'e' AND prosecdef
  UNION SELECT refobjid FROM pg_depend JOIN privileged ON objid = extension
  WHERE classid = 'pg_extension'::regclass AND refclassid = classid)
SELECT p.oid::regprocedure::text FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
JOIN pg_roles AS r ON r.oid = proowner
WHERE p.oid >= 16384 AND prokind = 'f' AND lanpltrusted AND NOT (prosecdef AND rolsuper)
  AND pronamespace <> 'pg_catalog'::regnamespace
  AND NOT EXISTS (SELECT FROM unnest(proconfig) AS c WHERE starts_with(c, 'search_path='))
  AND p.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass
    AND deptype = 'e' AND refobjid IN (TABLE privileged))
"""
"""An extension's SECURITY DEFINER function can call its others, and those that it requires."""
_WITH_LENT_PATH: Final = """
SELECT oid::regprocedure::text FROM pg_proc WHERE EXISTS (
  SELECT FROM unnest(proconfig) AS c WHERE starts_with(c, 'search_path=') AND strpos(c, {}) > 0)
"""


def build_path_change(function: str, schemas: Sequence[str] | None) -> sql.Composed:
    """Return the statement that sets a function's `search_path`, or with None resets it.

    Temporary tables come last, because a SECURITY DEFINER function may be the caller.
    """
    signature = sql.SQL(function)
    if schemas is None:
        return sql.SQL("ALTER FUNCTION {} RESET search_path").format(signature)
    path = sql.SQL(", ").join(map(sql.Literal, dict.fromkeys([*schemas, "pg_temp"])))
    return sql.SQL("ALTER FUNCTION {} SET search_path = {}").format(signature, path)


async def set_temporary_paths(
    superuser: Connection, name: str, schemas: Sequence[str], helpers: Collection[str]
) -> None:
    """Give the path to each function that has none, except `helpers`.  May be repeated."""
    async with superuser.transaction():
        for each in await fetch_column(superuser, _WITHOUT_PATH):
            if each not in helpers:
                await superuser.execute(build_path_change(each, [*schemas, name]))


async def reset_temporary_paths(
    superuser: Connection, name: str, schemas: Sequence[str], keeping: Collection[str]
) -> None:
    """Make the functions as they are on the source.  Those of `keeping` get the path for good."""
    async with superuser.transaction():
        for (each,) in await fetch_rows(superuser, _WITH_LENT_PATH, name):
            await superuser.execute(build_path_change(each, schemas if each in keeping else None))
