"""Finds a role that could give a name in a superuser's function a new meaning.

A body in a string finds its names when it runs.  A role with CREATE on such a schema can
add a function, an operator or a view that fits better, and drop it again before anybody looks.
"""

from collections.abc import Sequence
from string.templatelib import Template
from typing import Final

from flightmode.postgres.restore.find_risky_type_owners import INCOMPLETE
from flightmode.postgres.settings import RESTORER
from flightmode.postgres.sql.function_owners_query import BUILDS_NAMES, RESOLVED
from flightmode.postgres.sql.row_transfer_session import DataSession

LOCK_LIMIT: Final = "SELECT FROM pg_database WHERE datname = current_database() FOR UPDATE"
"""It keeps the database's owner from raising the connection limit again."""

_IS_CLOSED: Final = "SELECT datconnlimit = 0 FROM pg_database WHERE datname = current_database()"
_LOGS_IN: Final = """
SELECT true FROM pg_locks JOIN pg_database AS d ON (classid, objid) = (d.tableoid, d.oid)
WHERE locktype = 'object' AND datname = current_database() AND mode = 'RowExclusiveLock'
"""
_IS_THERE: Final = f"""
SELECT true FROM pg_stat_activity JOIN pg_roles AS r ON r.oid = usesysid
WHERE datname = current_database() AND NOT rolsuper AND rolname <> '{RESTORER}'
UNION ALL SELECT true FROM pg_prepared_xacts WHERE database = current_database()
"""


def _build_creator_query(functions: list[int], path: str) -> Template:
    """A schema counts if it is in the path or in the body.  If it is missing, it can be created."""
    return rt"""
WITH function AS (
  SELECT p.oid, proowner, lanname, CASE WHEN prosqlbody IS NULL THEN lower(prosrc) END AS body, (
    SELECT substr(one, 13) FROM unnest(proconfig) AS one WHERE starts_with(one, 'search_path=')
  ) AS path
  FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
  WHERE p.oid = ANY (ARRAY[{functions}]::oid[]) AND lanname NOT IN ('c', 'internal')
), searched (function, schema) AS (
  SELECT oid, unnest(CASE item WHEN '$user'
    THEN ARRAY[{RESTORER}, pg_get_userbyid(proowner)] ELSE ARRAY[item::name] END)
  FROM function, regexp_matches(coalesce(path, CASE WHEN body IS NOT NULL THEN {path} END),
      '"((?:[^"]|"")*)"|([^\s,]+)', 'g') AS found,
    coalesce(replace(found[1], '""', '"'), lower(found[2])) AS item
  WHERE item <> '' AND EXISTS (SELECT FROM function WHERE body IS NOT NULL)
  UNION SELECT f.oid, nspname FROM function AS f, pg_namespace, lower(nspname) AS name
  WHERE name = ANY (regexp_split_to_array(body, '\W+'))
    OR name ~ '\W' AND strpos(replace(body, '""', '"'), name) > 0
    OR body IS NOT NULL AND {BUILDS_NAMES:raw}
), creator AS (
  SELECT function, schema, who, n.oid IS NULL AS is_missing
  FROM searched LEFT JOIN pg_namespace AS n ON nspname = schema
  JOIN pg_database ON datname = current_database(), LATERAL (
    SELECT coalesce(nspowner, datdba) UNION SELECT grantee
    FROM aclexplode(CASE WHEN n.oid IS NULL THEN datacl ELSE nspacl END)
    WHERE privilege_type = 'CREATE') AS may (who)
  WHERE schema !~ '^pg_'
)
SELECT function::regprocedure::text, quote_ident(schema), r.oid::regrole::text
FROM creator JOIN pg_roles AS r ON r.oid = {RESOLVED.format("who"):raw}
  OR who = 0 AND r.oid >= 16384 AND NOT starts_with(rolname, 'flightmode_')
WHERE NOT rolsuper AND rolname <> {RESTORER} ORDER BY is_missing, 1, 2, 3 LIMIT 1
"""


async def find_writable_schema(session: DataSession, functions: Sequence[int], path: str) -> str | None:
    """Return the reason to refuse these functions all data, if there is one.

    `path` is for those that have no search_path of their own.
    """
    query = _build_creator_query(list(functions), path)
    for function, schema, role in await session.query(query) if functions else ():
        return (
            f"a superuser's table calls the function {function}, which may look for names in the "
            f"schema {schema}. The role {role} can create code there, which would get to read and "
            "write all data. Give the table and the function to that role. Or, if every name in its body "
            "has a schema or is in pg_catalog, and the same holds for what it calls, "
            f"run: ALTER FUNCTION {function} SET search_path = pg_catalog, pg_temp"
        )
    return None


async def limit_logins(superuser: DataSession, *, closed: bool) -> None:
    """Close or open a dropped database while it is being filled.  Its sessions stay."""
    if await superuser.query_value(_IS_CLOSED) != closed:
        await superuser.query(f"ALTER DATABASE {INCOMPLETE} CONNECTION LIMIT {0 if closed else -1}")


async def has_no_ordinary_roles(superuser: DataSession) -> bool:
    """Whether no ordinary role is in this database, or can enter it.  Ask after `LOCK_LIMIT`."""
    # In this order, because a session that begins holds a lock until it is listed.
    return bool(await superuser.query_value(_IS_CLOSED)) and not (
        await superuser.query_value(_LOGS_IN) or await superuser.query_value(_IS_THERE)
    )
