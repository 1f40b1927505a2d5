"""Refuses a scrub during which a trigger may have given a role more rights.

The scrub file may change ordinary roles, so the functions that it runs may too.  Roles reach into
all databases.  So if a stored function has run, a statement of the file must name each new right.
"""

import os
import re
from collections.abc import Iterable
from typing import Final, NamedTuple

from flightmode.errors import RequestWrong
from flightmode.parts.staging.postgres.scrub_role import PRISTINE
from flightmode.parts.staging.postgres.scrub_untrusted_code_check import wait_for_call_stats
from flightmode.postgres.limits.lock_timeout_session import open_short_session
from flightmode.postgres.settings import STAND_IN, PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.non_utf8_names import list_databases
from flightmode.postgres.sql.temporary_role import run_statement

_RIGHTS: Final = f"""
SELECT what, namesend(first), namesend(second), state FROM (
  SELECT 'an attribute', rolname, word::name, concat(oid, ' ', state) FROM pg_authid, LATERAL (
    VALUES ('password', md5(rolpassword)), ('createrole', nullif(rolcreaterole, false)::text),
      ('createdb', nullif(rolcreatedb, false)::text),
      ('bypassrls', nullif(rolbypassrls, false)::text)) AS attribute (word, state)
  WHERE state IS NOT NULL AND rolname <> '{STAND_IN}'
  UNION ALL SELECT 'a membership', pg_get_userbyid(member), pg_get_userbyid(roleid),
    concat(member, ' ', roleid, ' ', admin_option)
  FROM pg_auth_members WHERE pg_get_userbyid(member) <> '{STAND_IN}'
  UNION ALL SELECT 'a setting', coalesce(rolname, datname, 'all'), split_part(one, '=', 1)::name,
    concat(setdatabase, ' ', md5(one))
  FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS one
  LEFT JOIN pg_authid AS a ON a.oid = setrole LEFT JOIN pg_database AS d ON d.oid = setdatabase
  WHERE split_part(one, '=', 1) NOT IN ('track_functions', 'lo_compat_privileges', 'TimeZone')
  UNION ALL SELECT 'a database', rolname, datname, '' FROM pg_database
  JOIN pg_authid AS a ON a.oid = datdba WHERE NOT rolsuper AND rolname <> '{STAND_IN}'
) AS found (what, first, second, state)
"""
"""Only a superuser can store the first two settings that are left out.  The third is harmless."""
_UNCALLED: Final = """
SELECT d.oid, p.oid FROM pg_proc AS p, pg_database AS d
WHERE datname = current_database() AND p.oid >= 16384 AND prolang NOT IN (12, 13)
  AND coalesce(pg_stat_get_function_calls(p.oid), 0) = 0
"""
_ABOUT_ROLES: Final = re.compile(r"\b(?:(?:ALTER|CREATE)\s+(?:ROLE|USER|GROUP|DATABASE)|GRANT|REASSIGN)\b[^;]*", re.I)
_QUOTED: Final = re.compile(r"'[^'\n]*'")


class RoleRight(NamedTuple):
    """Something that a role has, with the two words that a statement needs to give it."""

    what: str
    role: str
    word: str
    state: str


class RoleSnapshot(NamedTuple):
    """The roles' rights, and the stored functions that have not run, with their databases."""

    rights: frozenset[RoleRight]
    uncalled: frozenset[tuple[int, int]]


async def take_snapshot(config: PostgresConfig) -> RoleSnapshot:
    """Call it after `foreign_code.list_untrusted_code`, which begins to count.  Raises PostgresError."""
    uncalled = set[tuple[int, int]]()
    for database in await list_databases(config, templates=True):
        async with open_short_session(config, database) as link:
            await wait_for_call_stats(link)
            uncalled |= {(here, oid) for here, oid in await run_statement(link, _UNCALLED)}
    async with local_connection(config, within_s=60.0, database=PRISTINE) as link:
        rows = await fetch_rows(link, _RIGHTS, within_s=None)
    rights = (RoleRight(*map(os.fsdecode, row)) for row in rows)
    return RoleSnapshot(frozenset(rights), frozenset(uncalled))


def find_unexplained_right(rights: Iterable[RoleRight], statements: str) -> RoleRight | None:
    """Return a right whose two words are in no statement of the file about roles.  Pure."""
    # A quoted value may have a semicolon.
    text = _QUOTED.sub(lambda found: found[0].replace(";", " "), statements)
    about_roles = _ABOUT_ROLES.findall(text.replace('"', ""))
    for right in sorted(rights):
        words = (each.replace('"', "") for each in (right.role, right.word))
        patterns = [re.compile(rf"(?<!\w){re.escape(each)}(?!\w)", re.I) for each in words]
        if not any(all(each.search(one) for each in patterns) for one in about_roles):
            return right
    return None


async def refuse_gained_rights(config: PostgresConfig, before: RoleSnapshot, statements: str) -> None:
    """Raise RequestWrong if a function may have given a role a right.  Raises PostgresError."""
    after = await take_snapshot(config)
    has_run = not before.uncalled <= after.uncalled
    if has_run and (right := find_unexplained_right(after.rights - before.rights, statements)):
        raise RequestWrong(
            f"{right.role!r} got {right.what} during the scrub ({right.word!r}), but no statement "
            "of the --scrub file names both. A trigger or another function may have done that, so "
            "the copy was deleted. If you want it, write it as a plain ALTER ROLE or GRANT. To "
            "skip triggers, begin the file with `SET session_replication_role = replica`",
            hint="flightmode staging up --help",
        )
