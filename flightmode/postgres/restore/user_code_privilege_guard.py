"""Finds the user's code that a statement of a restore may run, and refuses to lend it rights."""

from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import dataclass
from string.templatelib import Template
from typing import Final

import psycopg

from flightmode.postgres.restore.choose_executing_role import CodeExposure, StatementRights
from flightmode.postgres.restore.run_superuser_queries import relation_oid_sql
from flightmode.postgres.settings import RESTORER
from flightmode.postgres.sql.function_owners_query import build_code_owner_query
from flightmode.postgres.sql.row_transfer_session import DataSession
from flightmode.postgres.sql.templates import quote_literal, render_sql

_FOUND: Final = """
SELECT 'owner', role::regrole::text FROM code_owner
UNION ALL SELECT 'pathless', function::text FROM pathless
UNION SELECT 'function', id::text FROM used WHERE class = 'pg_proc'::regclass AND id >= 16384
UNION SELECT 'type', id::text FROM used WHERE class = 'pg_type'::regclass AND id >= 16384
  AND (NOT {uses_keys} OR root IN (
    SELECT oid FROM pg_type WHERE typrelid <> ALL (ARRAY[{relations}]::oid[])))
"""
"""A statement that only compares keys uses the types of no other column."""
_PATH: Final = "UPDATE pg_proc SET proconfig = {} WHERE oid = ANY (ARRAY{}::oid[])"
_UNLOCKED: Final = f"""
WITH owner AS (
  SELECT relowner FROM pg_class
  WHERE oid >= 16384 AND relkind IN ('r', 'p', 'm') AND relpersistence <> 't'
  UNION SELECT refobjid FROM pg_shdepend JOIN pg_database AS d ON d.oid = dbid
  WHERE datname = current_database() AND deptype = 'o'
  EXCEPT SELECT '{RESTORER}'::regrole::oid
), wanted (name) AS (
  SELECT CASE WHEN count(*) > 1 THEN 'Share Update Exclusive' ELSE 'Access Share' END FROM owner)
SELECT format('LOCK %s IN %s MODE', oid::regclass, name) FROM pg_class, wanted
WHERE oid = ANY (ARRAY[{{}}]::oid[]) AND relkind IN ('r', 'p') AND oid NOT IN (
  SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation'
    AND mode = replace(name, ' ', '') || 'Lock')
"""
"""The stronger lock also keeps new indexes, statistics and partitions away.  It blocks no reader
and no writer, but it would wait for a VACUUM.  An owner alone has nothing to gain."""


class RightsRefused(psycopg.DatabaseError):
    """A statement was not sent or is rolled back, because code could get another role's rights."""


@dataclass(frozen=True, slots=True)
class UserCode:
    """What one statement may run."""

    owners: frozenset[str]
    pathless: list[int]
    """The functions that have no search_path of their own."""
    types: list[int]
    """The users' types.  No lock keeps their owners from adding a check or a cast."""
    functions: list[int]

    def search_path_statements(self, path: str) -> tuple[list[str], list[str]]:
        """Return the statements that give these functions a search_path, and that take it back.

        Since PostgreSQL 17, whatever builds or analyzes an index hides the session's search_path.
        """
        if not self.pathless:
            return [], []
        item = quote_literal(f"search_path={path}")
        give = f"array_append(proconfig, {item})"
        take = f"nullif(array_remove(proconfig, {item}), '{{}}')"
        return [_PATH.format(give, self.pathless)], [_PATH.format(take, self.pathless)]


async def list_lock_statements(session: DataSession, rights: StatementRights) -> list[str]:
    """Return the locks to take before `find_user_code`.  They wait for an open ALTER TABLE."""
    if not rights.relations:
        return []
    return await session.query_column(_UNLOCKED.format(", ".join(map(relation_oid_sql, rights.relations))))


def _build_start_query(rights: StatementRights, relations: str, *, uses_keys: bool) -> Template:
    return t"""
SELECT tableoid, oid, relowner FROM pg_class WHERE oid = ANY (ARRAY[{relations:raw}]::oid[])
UNION ALL SELECT 'pg_type'::regclass, atttypid, relowner
FROM pg_attribute JOIN pg_class AS c ON c.oid = attrelid
WHERE {uses_keys} AND c.oid = ANY (ARRAY[{relations:raw}]::oid[]) AND atttypid >= 16384 AND (
  EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisunique AND attnum = ANY (indkey))
  OR EXISTS (SELECT FROM pg_constraint
    WHERE conrelid = c.oid AND contype = 'f' AND attnum = ANY (conkey)))
UNION ALL SELECT class, id, coalesce(to_regrole({rights.owner or None})::oid, owner) FROM (
  SELECT tableoid, oid, proowner, pronamespace, quote_ident(proname) FROM pg_proc
  WHERE oid >= 16384 AND (provolatile = 'i' OR {rights.validates})
  UNION ALL SELECT tableoid, oid, typowner, typnamespace, quote_ident(typname) FROM pg_type
  WHERE oid >= 16384
  UNION ALL SELECT tableoid, oid, oprowner, oprnamespace, oprname::text FROM pg_operator
  WHERE oid >= 16384
) AS named (class, id, owner, schema, name)
WHERE {bool(rights.evaluates)} AND schema::regnamespace || '.' || name = ANY (ARRAY[{[*rights.evaluates]}]::text[])
"""


async def find_user_code(session: DataSession, rights: StatementRights) -> UserCode:
    """Look at the catalogs as they are now."""
    if not rights.relations and not rights.evaluates:
        return UserCode(frozenset(), [], [], [])
    uses_keys = bool(rights.references or rights.reads) and not rights.changes
    relations = ", ".join(map(relation_oid_sql, rights.relations))
    start = render_sql(_build_start_query(rights, relations, uses_keys=uses_keys))
    wanted = _FOUND.format(uses_keys=uses_keys, relations=relations)
    found = await session.query(build_code_owner_query(start, writes=True) + wanted)
    return UserCode(
        owners=frozenset(each for kind, each in found if kind == "owner") - {RESTORER},
        pathless=[int(each) for kind, each in found if kind == "pathless"],
        types=[int(each) for kind, each in found if kind == "type"],
        functions=[int(each) for kind, each in found if kind == "function"],
    )


async def check_exposure(session: DataSession, exposure: CodeExposure) -> None:
    """Raise RightsRefused unless each owner of code has all that the code could reach."""
    questions = []
    for owner in sorted(exposure.code_owners):
        who = render_sql(t"{owner}::regrole::oid")
        told = f"a check, a type or another object can call code of the role {owner}, which would"
        for role in sorted(exposure.roles - {owner}):
            text = (
                f"{told} get the rights of the role {role}. Give these tables, and the functions "
                "and types that they use, to one owner. Or restore each owner's tables separately"
            )
            questions.append((text, render_sql(t"pg_has_role({who:raw}, {role}::regrole::oid, 'USAGE')")))
        for table in sorted(exposure.tables):
            text = f"{told} get to read {table}. To allow it: GRANT SELECT ON {table} TO {owner}"
            questions.append((text, f"has_table_privilege({who}, {relation_oid_sql(table)}, 'SELECT')"))
    asked = " UNION ALL ".join(render_sql(t"SELECT {text} WHERE NOT {has:raw}") for text, has in questions)
    if asked and (refusal := await session.query_value(asked)):
        raise RightsRefused(refusal)


def _build_behind_schema_query(owners: list[str], schemas: list[str]) -> Template:
    """Finds a schema whose privileges alone keep a role from other roles' objects."""
    return t"""
SELECT format('a check, a type or another object can call code of the role %1$s, which would get '
  'to use the schema %2$s. To allow it: GRANT USAGE ON SCHEMA %2$s TO %1$s', who, place)
FROM unnest(ARRAY[{owners}]::regrole[]) AS who, unnest(ARRAY[{schemas}]::text[]) AS name,
  to_regnamespace(name) AS place
WHERE NOT has_schema_privilege(who::oid, place::oid, 'USAGE') AND (EXISTS (
  SELECT FROM pg_proc AS p JOIN pg_language AS l ON l.oid = prolang
  WHERE pronamespace = place AND (prosecdef OR NOT lanpltrusted AND provolatile = 'v')
    AND NOT pg_has_role(who::oid, proowner, 'USAGE')
    AND has_function_privilege(who::oid, p.oid, 'EXECUTE')
) OR EXISTS (
  SELECT FROM pg_class AS c WHERE relnamespace = place
    AND NOT pg_has_role(who::oid, relowner, 'USAGE') AND CASE relkind
      WHEN 'S' THEN has_sequence_privilege(who::oid, c.oid, 'USAGE, SELECT, UPDATE')
      WHEN 'i' THEN false WHEN 'I' THEN false WHEN 'c' THEN false
      ELSE has_any_column_privilege(who::oid, c.oid, 'SELECT, INSERT, UPDATE')
        OR has_table_privilege(who::oid, c.oid, 'DELETE, TRUNCATE, TRIGGER') END))
"""


async def check_schema_privileges(session: DataSession, owners: Collection[str], schemas: Collection[str]) -> None:
    """Raise RightsRefused if the use of these schemas would give the code of `owners` a right."""
    if not owners or not schemas:
        return
    if refusal := await session.query_value(_build_behind_schema_query(sorted(owners), sorted(schemas))):
        raise RightsRefused(refusal)


def _build_side_effects_query(owners: list[str], schema: str | None) -> Template:
    """Lists what the session can do but these roles can't.  A write is detected by the lock that it holds."""
    return t"""
WITH owner (who) AS (SELECT unnest(ARRAY[{owners}]::regrole[])::oid)
SELECT 'written to ' || c.oid::regclass || ', whose triggers and rules are off in a restore'
FROM owner, pg_locks JOIN pg_class AS c ON c.oid = relation
JOIN pg_class AS top ON top.oid = coalesce(pg_partition_root(c.oid)::oid, c.oid)
WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock' AND (c.relhastriggers OR c.relhasrules)
  AND NOT pg_has_role(who, c.relowner, 'USAGE') AND NOT pg_has_role(who, top.relowner, 'USAGE')
UNION SELECT 'put ' || pg_describe_object(classid, objid, 0) || ' into a schema that is not its own'
FROM owner, to_regnamespace({schema}) AS place, pg_depend AS d
WHERE NOT has_schema_privilege(who, place::oid, 'CREATE')
  AND (refclassid, refobjid) = ('pg_namespace'::regclass, place::oid)
  AND NOT EXISTS (SELECT FROM pg_depend AS e
    WHERE (e.classid, e.objid, e.objsubid, e.deptype) = (d.classid, d.objid, 0, 'i')
      AND (e.refclassid, e.refobjid) <> (d.classid, d.objid))
  AND (classid, objid) NOT IN (SELECT classid, objid FROM pg_shdepend
    WHERE (refobjid, deptype) = ({RESTORER}::regrole, 'o'))
"""


@asynccontextmanager
async def forbid_side_effects(session: DataSession, owners: Collection[str], schema: str | None) -> AsyncIterator[None]:
    """Raise RightsRefused after a block in which the code of `owners` did what they can't do.

    The session fires no triggers, and may create objects in `schema`.  The caller rolls back.
    """
    query = _build_side_effects_query([*owners], schema or None)
    before = {*await session.query_column(query)} if owners else set()
    yield
    if owners and (done := {*await session.query_column(query)} - before):
        raise RightsRefused(f"the code of a check or an index has {min(done)}. Change that code")
