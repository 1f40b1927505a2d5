"""Keeps queries away from the indexes that a new version may read differently, and rebuilds them.

Each version can change how words are stemmed, folded to lower case or freed of accents.  An index
that holds the old results then misses rows.  So these indexes are marked as invalid before any
server has started with the new directory.  The mark is in the catalog that both nodes begin with,
so no failover loses it.  Writes keep an invalid index up to date, and queries read the table.
"""

from typing import Any, Final

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import non_utf8_names
from flightmode.postgres.sql.connection import Connection
from flightmode.postgres.sql.function_owners_query import EXPOSED, RESOLVED
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.temporary_role import drop_leftover_role, log_in_like_owner, run_statement

OWNER: Final = RESOLVED.format("relowner")
"""The role that has the rights of the owner of a row of pg_class."""

_SUSPECTS: Final = r"""
WITH suspect AS (
  SELECT i.*, relowner, relnamespace, relname, indisunique OR indisexclusion AS constrains,
    EXISTS (SELECT FROM pg_opclass AS o, pg_database AS d
      WHERE o.oid = ANY (indclass::oid[]) AND datname = current_database()
        AND (opcname IN ('gist_ltree_ops', 'gist__ltree_ops')
          OR opcname IN ('gin_trgm_ops', 'gist_trgm_ops') AND $major >= 18
            AND (datlocprovider <> 'c' OR pg_encoding_to_char(encoding) <> 'UTF8'))
    ) OR coalesce(searches, false) AS searches, coalesce(may_search, false) AS may_search
  FROM pg_index AS i JOIN pg_class AS c ON c.oid = indexrelid, LATERAL (
    SELECT bool_or(probin ~ '(pg_trgm|unaccent)$' OR proname ~ '^ts_|to_ts(vector|query)$'
        OR probin ~ 'fuzzystrmatch$' AND proname ~ 'soundex|metaphone|difference' AND $major >= 19)
        AS searches,
      bool_or(p.oid >= 16384 AND lanname <> 'internal' AND probin IS NULL
        OR prosrc ~ 'unaccent'
        OR (SELECT datlocprovider = 'b' FROM pg_database WHERE datname = current_database()))
        AS may_search
    FROM regexp_matches(concat(indexprs, indpred), ':(?:op)?funcid (\d+)', 'g') AS called
    JOIN pg_proc AS p ON p.oid = called[1]::oid JOIN pg_language AS l ON l.oid = prolang) AS calls
  WHERE c.oid >= 16384 AND relkind = 'i' AND relpersistence <> 't')
"""
"""`searches`: the index certainly holds results of text search.  `may_search`: it calls a function
of the user, or the builtin locale, whose Unicode tables come with the version.  pg_depend does not
list built-in functions, so this reads the stored expression.  Minor releases of older versions have
changed how `ltree` folds case too."""

_TO_MARK: Final = "indisvalid AND NOT constrains AND (searches OR may_search)"
_MARK: Final = f"""{_SUSPECTS}
UPDATE pg_index SET indisvalid = false, indcheckxmin = true
WHERE indexrelid IN (SELECT indexrelid FROM suspect WHERE {_TO_MARK})
"""
"""A user's failed CREATE INDEX CONCURRENTLY is invalid too, but never has `indcheckxmin`."""

_CONSTRAINTS: Final = f"""{_SUSPECTS}
SELECT current_database() || '.' || indexrelid::regclass FROM suspect
WHERE indisvalid AND constrains AND searches ORDER BY 1
"""
_MARKED: Final = f"""{_SUSPECTS}
SELECT {OWNER}::bigint, current_database() || '.' || indexrelid::regclass,
  textsend(indexrelid::regclass::text), relname ~ '_ccold\\d*$' AND EXISTS (
    SELECT FROM suspect AS other WHERE other.indrelid = marked.indrelid AND other.indisvalid
      AND starts_with(other.relname, regexp_replace(marked.relname, '_ccold\\d*$', ''))), ARRAY(
    SELECT textsend(other.indexrelid::regclass::text) FROM suspect AS other
    WHERE other.indrelid = marked.indrelid AND NOT other.indisvalid
      AND other.relname ~ '_ccnew\\d*$'
      AND starts_with(marked.relname, regexp_replace(other.relname, '_ccnew\\d*$', '')))
FROM suspect AS marked
WHERE NOT indisvalid AND indcheckxmin AND NOT constrains AND (searches OR may_search)
ORDER BY pg_relation_size(indexrelid), 2
"""
"""An interrupted REINDEX CONCURRENTLY leaves its new index as `_ccnew`, or the old as `_ccold`."""
_EXPOSED: Final = f"""{EXPOSED}
SELECT textsend(relation::regclass::text) FROM exposed
UNION SELECT textsend(indexrelid::regclass::text) FROM exposed JOIN pg_index ON indrelid = relation
"""
WHY_EXPOSED: Final = "it could run another role's code as a superuser. Give the table to that role, and repeat it"
_DROP: Final = b"DROP INDEX CONCURRENTLY IF EXISTS "


async def _query_for_major(link: Connection, query: str, major: int) -> list[tuple[Any, ...]]:
    return await run_statement(link, query.replace("$major", str(major)))


async def find_affected_constraints(link: Connection, major: int) -> list[str]:
    """Name the constraints whose index needs a rebuild.  A constraint can't do without it."""
    return [name for (name,) in await _query_for_major(link, _CONSTRAINTS, major)]


async def mark_for_rebuild(config: PostgresConfig) -> None:
    """Mark the indexes in each database of the new version.  Raises PostgresError."""
    for database in await non_utf8_names.list_databases(config, templates=True):
        async with open_short_session(config, database) as link:
            await run_statement(link, "SET statement_timeout = 0")
            await _query_for_major(link, _MARK, config.pg_major)


async def list_marked_indexes(config: PostgresConfig) -> list[str]:
    """Name the indexes that wait for their rebuild.  Raises PostgresError."""
    databases = await non_utf8_names.list_databases(config, templates=True)
    return [row[1] for each in databases for row in await _read_marked_indexes(config, each)]


async def rebuild_marked_indexes(config: PostgresConfig) -> list[str]:
    """Rebuild the marked indexes while clients write, and return what failed.

    It may be repeated on any primary, after any interruption.  Raises PostgresError.
    """
    await drop_leftover_role(config)
    failed = []
    for database in await non_utf8_names.list_databases(config, templates=True):
        for owner, name, index, is_replaced, left in await _read_marked_indexes(config, database):
            if index in await list_exposed_tables(config, database):
                failed.append(f"the index {name} could not be rebuilt: {WHY_EXPOSED}")
                continue
            drop = [_DROP + each for each in left]
            verb = _DROP if is_replaced else b"REINDEX INDEX CONCURRENTLY "
            async with log_in_like_owner(config, database, owner) as link:
                try:
                    for statement in (*drop, verb + index):
                        await run_statement(link, statement)
                except ServerRefusedConnection as refusal:
                    if link.broken:
                        raise
                    failed.append(f"the index {name} could not be rebuilt: {refusal.message}")
    return failed


async def list_exposed_tables(config: PostgresConfig, database: str) -> set[bytes]:
    """Name the superusers' tables that call another role's code, and their indexes.

    The plan has refused those, but a role may have changed its code since.  Raises PostgresError.
    """
    async with open_short_session(config, database) as link:
        await run_statement(link, "SET lock_timeout = 0; SET statement_timeout = 0")
        return {name for (name,) in await run_statement(link, _EXPOSED)}


async def _read_marked_indexes(
    config: PostgresConfig, database: str
) -> list[tuple[int, str, bytes, bool, list[bytes]]]:
    async with open_short_session(config, database) as link:
        await run_statement(link, "SET lock_timeout = 0")
        return await _query_for_major(link, _MARKED, config.pg_major)
