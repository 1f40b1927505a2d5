"""Makes the functions of ordinary roles unable to run while pg_upgrade creates the schema.

Each gets a SET clause that names a tablespace which does not exist.  CREATE FUNCTION accepts that,
so pg_upgrade carries the clause over.  But PostgreSQL inlines no function that has a SET clause,
and applies the clause before each call, in any language (fmgr.c, fmgr_security_definer).  So every
call fails before the function's body begins.  Only a superuser could create the tablespace.
"""

from typing import Final

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import non_utf8_names
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.temporary_role import run_statement

_CLAUSE: Final = "'default_tablespace=pg_upgrade may not run your function as the superuser'"
"""The error of a call quotes the name."""
_IS_DISABLED: Final = f"(proconfig[1] = {_CLAUSE} AND proconfig[2] ~ '^flightmode[.]volatility=[isv]$')"
_MUST_BE_IMMUTABLE: Final = """
SELECT coalesce(oprcode::oid, refobjid) FROM pg_depend
LEFT JOIN pg_operator AS o ON (o.tableoid, o.oid) = (refclassid, refobjid)
WHERE refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) AND (
  classid = 'pg_class'::regclass OR classid = 'pg_attrdef'::regclass AND objid IN (
    SELECT d.oid FROM pg_attrdef AS d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
    WHERE attgenerated <> ''))"""
"""An index, a partition key or a generated column may use an SQL function that is immutable only once
it is inlined.  So that one is declared so meanwhile.  A default's function is not: a check may use it
too, and PostgreSQL would then call it."""
IS_IMMUTABLE_MEANWHILE: Final = f"(provolatile = 'i' OR prolang = 14 AND p.oid IN ({_MUST_BE_IMMUTABLE}))"
_DISABLE: Final = f"""
UPDATE pg_proc AS p SET
  proconfig = ARRAY[{_CLAUSE}, 'flightmode.volatility=' || provolatile::text] || ARRAY(
    SELECT regexp_replace(one, '^(default_tablespace=)', 'flightmode.\\1') FROM unnest(proconfig) AS one),
  provolatile = CASE WHEN {IS_IMMUTABLE_MEANWHILE} THEN 'i' ELSE provolatile END
WHERE prolang NOT IN (12, 13) AND proowner NOT IN (SELECT oid FROM pg_roles WHERE rolsuper)
  AND {_IS_DISABLED} IS NOT TRUE
"""
"""12, 13 and 14 are the languages `internal`, `c` and `sql`.  A function's own clause for the same
setting would replace ours, so it gets another name."""
_ENABLE: Final = f"""
UPDATE pg_proc SET provolatile = right(proconfig[2], 1)::"char", proconfig = nullif(ARRAY(
  SELECT regexp_replace(one, '^flightmode[.](default_tablespace=)', '\\1') FROM unnest(proconfig[3:]) AS one), '{{}}')
WHERE {_IS_DISABLED}
"""


async def disable_functions(config: PostgresConfig) -> None:
    """Disable them in a server that no client will use again.  May be repeated.  Raises PostgresError."""
    await _run_in_each_database(config, _DISABLE)


async def enable_functions(config: PostgresConfig) -> None:
    """Give each disabled function its own settings and volatility back.  Raises PostgresError."""
    await _run_in_each_database(config, _ENABLE)


async def _run_in_each_database(config: PostgresConfig, statement: str) -> None:
    for database in await non_utf8_names.list_databases(config, templates=True):
        async with open_short_session(config, database) as link:
            await run_statement(link, "SET statement_timeout = 0")
            await run_statement(link, statement)
