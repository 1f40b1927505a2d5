"""Refuses a scrub during which a trigger may have given a role more rights.

The scrub file may change ordinary roles, so the functions that it runs may too.  Roles reach into
all databases.  So if a stored function has run, a statement of the file must give each new right.
A trigger can also overwrite what the file has set.  So a password or a setting must have the file's
value in the end.
"""

import asyncio
import os
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from flightmode.errors import RequestWrong
from flightmode.parts.staging.postgres.password_verifier import matches_password
from flightmode.parts.staging.postgres.role_statement import RoleStatement
from flightmode.parts.staging.postgres.scrub_role import PRISTINE
from flightmode.parts.staging.postgres.scrub_untrusted_code_check import wait_for_call_stats
from flightmode.postgres.settings import STAND_IN, PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.non_utf8_names import list_databases
from flightmode.postgres.sql.temporary_role import run_statement

_RIGHTS: Final = f"""
SELECT what, namesend(first), namesend(second), state, textsend(value) FROM (
  SELECT 'an attribute', rolname, word::name, oid::text, value FROM pg_authid, LATERAL (
    VALUES ('password', rolpassword), ('createrole', nullif(rolcreaterole, false)::text),
      ('createdb', nullif(rolcreatedb, false)::text),
      ('bypassrls', nullif(rolbypassrls, false)::text)) AS attribute (word, value)
  WHERE value IS NOT NULL AND rolname <> '{STAND_IN}'
  UNION ALL SELECT 'a membership', pg_get_userbyid(member), pg_get_userbyid(roleid),
    concat(member, ' ', roleid, ' ', admin_option), ''
  FROM pg_auth_members WHERE pg_get_userbyid(member) <> '{STAND_IN}'
  UNION ALL SELECT 'a setting', coalesce(rolname, datname, 'all'), split_part(one, '=', 1)::name,
    setdatabase::text, substr(one, strpos(one, '=') + 1)
  FROM pg_db_role_setting CROSS JOIN unnest(setconfig) AS one
  LEFT JOIN pg_authid AS a ON a.oid = setrole LEFT JOIN pg_database AS d ON d.oid = setdatabase
  WHERE split_part(one, '=', 1) NOT IN ('track_functions', 'lo_compat_privileges', 'TimeZone')
  UNION ALL SELECT 'a database', rolname, datname, '', '' FROM pg_database
  JOIN pg_authid AS a ON a.oid = datdba WHERE NOT rolsuper AND rolname <> '{STAND_IN}'
) AS found (what, first, second, state, value)
"""
"""Only a superuser can store the first two settings that are left out.  The third is harmless."""
_UNCALLED: Final = """
SELECT d.oid, p.oid FROM pg_proc AS p, pg_database AS d
WHERE datname = current_database() AND p.oid >= 16384 AND prolang NOT IN (12, 13)
  AND coalesce(pg_stat_get_function_calls(p.oid), 0) = 0
"""
_ABOUT_ROLES: Final = re.compile(r"\b(?:(?:ALTER|CREATE)\s+(?:ROLE|USER|GROUP|DATABASE)|GRANT)\b[^;]*", re.I)
_TEXT: Final = r"'(?:[^'\n]|'')*'"
_QUOTED_OR_COMMENT: Final = re.compile(rf"""{_TEXT}|"[^"\n]*"|(--.*|/\*(?s:.*?)\*/)""")
_PASSWORD: Final = re.compile(
    rf"""\w+\s+(?:ROLE|USER|GROUP)\s+("(?:[^"]|"")+"|[\w$]+)(?:[^']|'[^']*')*?\bPASSWORD\s*({_TEXT})""", re.I
)
_QUOTES_AND_SPACES: Final = re.compile(r"""['"\s]""")


@dataclass(frozen=True, slots=True, order=True)
class RoleRight:
    """Something that a role has, with the two words that a statement needs to give it."""

    what: str
    role: str
    word: str
    state: str
    value: str
    """A password's verifier, or a setting's value.  It is a secret."""


@dataclass(frozen=True, slots=True)
class RoleSnapshot:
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
    """Return a right that no statement of the file about roles gives.  Pure."""
    # A quoted value may have a semicolon.
    text = _QUOTED_OR_COMMENT.sub(lambda found: " " if found[1] else found[0].replace(";", "\0"), statements)
    about_roles = [each.replace("\0", ";") for each in _ABOUT_ROLES.findall(text)]
    return next((right for right in sorted(rights) if not any(_gives_right(one, right) for one in about_roles)), None)


def _gives_right(statement: str, right: RoleRight) -> bool:
    if (right.what, right.word) == ("an attribute", "password"):
        if not (found := _PASSWORD.match(statement)):
            return False
        name, password = found.groups()
        role = name[1:-1].replace('""', '"') if name.startswith('"') else name.lower()
        return role == right.role and matches_password(right.value, role, password[1:-1].replace("''", "'"))
    parsed = RoleStatement(statement)
    if right.what == "a membership":
        return parsed.gives_membership(right.role, right.word, is_admin=right.state.endswith("t"))
    if right.what == "an attribute":
        return parsed.gives_attribute(right.role, right.word)
    if right.what == "a database":
        return parsed.gives_database(right.role, right.word)
    if not parsed.is_setting_of(right.role):
        return False
    plain, word = statement.replace('"', ""), re.escape(right.word)
    found = re.search(rf"\bSET\s+{word}\s*(?:=|TO\b)(.*)", plain, re.I | re.S)
    return found is not None and _normalize_value(found[1]) == _normalize_value(right.value)


def _normalize_value(value: str) -> str:
    """PostgreSQL stores a value with other quotes and spaces, and a bare word in lower case."""
    return _QUOTES_AND_SPACES.sub("", value).lower()


async def refuse_gained_rights(config: PostgresConfig, before: RoleSnapshot, statements: str) -> None:
    """Raise RequestWrong if a function may have given a role a right.  Raises PostgresError."""
    after = await take_snapshot(config)
    if before.uncalled <= after.uncalled:
        return
    if right := await asyncio.to_thread(find_unexplained_right, after.rights - before.rights, statements):
        raise RequestWrong(
            f"{right.role!r} got {right.what} during the scrub ({right.word!r}), but no statement "
            "of the --scrub file gives that, with that value. A trigger or another function may have "
            "done it, so the copy was deleted. If you want it, write it as a plain ALTER ROLE or GRANT, "
            "with the value in plain quotes. To skip triggers, begin the file with "
            "`SET session_replication_role = replica`",
            hint="flightmode staging up --help",
        )
