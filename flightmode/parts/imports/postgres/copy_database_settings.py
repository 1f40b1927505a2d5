"""Reads the settings that the application has on the source, and gives them to the copy."""

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Final

import psycopg
from psycopg import sql
from psycopg.sql import Identifier

from flightmode.parts.imports.postgres.connections import fetch_column, fetch_rows, fetch_value, format_error
from flightmode.parts.imports.postgres.fact_types import SourceRole
from flightmode.parts.imports.postgres.search_path_dependents import CodeDefinition, list_custom_settings
from flightmode.postgres.sql.connection import Connection

LOCALES: Final = ("lc_monetary", "lc_numeric", "lc_time")
"""They name locales of the operating system, which another machine may lack."""
_LIKE_C: Final = re.compile(r"(C|POSIX|en[_-]US|English_United States)(\.[\w-]+)?")
MEANING: Final = (
    *("TimeZone", "timezone_abbreviations", "DateStyle", "IntervalStyle", "search_path"),
    *("default_text_search_config", "default_transaction_isolation", "bytea_output"),
    *("standard_conforming_strings", "array_nulls", "transform_null_equals", "backslash_quote"),
    *("extra_float_digits", "xmloption", "xmlbinary", "quote_all_identifiers"),
    *("gin_fuzzy_search_limit", *LOCALES),
)
"""Settings that change what a query returns.  The server's own values of them count too."""
NOT_CARRIED: Final = (
    *("default_transaction_read_only", "role", "synchronous_commit"),
    *("default_tablespace", "temp_tablespaces", "local_preload_libraries"),
)
"""The first stops the source's writes for the switch.  The third would risk commits.  The last
three name things of the old server."""
LIBRARY_CALLS: Final = """
SELECT DISTINCT ON (probin) format('EXPLAIN SELECT %s(%s)', p.oid::regproc, (
  SELECT string_agg(format('(SELECT NULL::%s)', t::regtype), ', ' ORDER BY n)
  FROM unnest(proargtypes::oid[]) WITH ORDINALITY AS arguments (t, n)))
FROM pg_proc AS p JOIN pg_depend ON (classid, objid, deptype) = (p.tableoid, p.oid, 'e')
WHERE probin IS NOT NULL AND prokind = 'f' AND pronargs > 0 AND provariadic = 0 AND NOT proretset
  AND has_function_privilege(p.oid, 'EXECUTE') AND has_schema_privilege(pronamespace, 'USAGE')
  AND NOT EXISTS (SELECT FROM pg_type AS t
    WHERE typtype = 'p' AND (t.oid = prorettype OR t.oid = ANY (proargtypes)))
ORDER BY probin, p.oid
"""
"""A statement for each library of an extension, which loads it and runs nothing.  A session knows
an extension's settings only after that, and LOAD needs a superuser."""
STORED: Final = """
SELECT unnest(setconfig) FROM pg_db_role_setting
WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
  AND setrole IN (0, (SELECT oid FROM pg_roles WHERE rolname = {}))
ORDER BY setrole, setdatabase
"""
_OF_SESSION: Final = """
SELECT name, reset_val, source FROM pg_settings
WHERE name = ANY ({}::text[]) OR strpos(name, '.') > 0 AND context = 'user' AND source <> 'default'
  AND (name <> ALL ({}::text[]) OR split_part(name, '.', 1) IN (SELECT extname FROM pg_extension))
"""
"""Leaves out the settings of libraries that only the provider has loaded."""
_OF_LOGIN: Final = ("user", "database user")
_OVERRIDDEN: Final = """
SELECT lower(split_part(unnest(setconfig), '=', 1)) FROM pg_db_role_setting
WHERE setdatabase = 0 AND setrole = (SELECT oid FROM pg_roles WHERE rolname = {})
"""


def can_affect_results(name: str) -> bool:
    """Whether users' expressions can depend on this setting."""
    return name in MEANING or "." in name


def is_like_c_locale(name: str, text: str) -> bool:
    """Whether the locale `C` can stand in for this setting, which most providers have unasked.

    It reads and writes numbers and months alike.  But it has no currency sign for to_char()'s `L`.
    """
    return name in LOCALES and name != "lc_monetary" and bool(_LIKE_C.fullmatch(text))


def may_set_unknown(name: str, libraries: Collection[str]) -> bool:
    """Whether the superuser may store a setting that no loaded library defines.

    It may if the application has made the name up.  A library that is loaded later could give it
    a meaning that only a superuser may choose.
    """
    stems = {each.lower().removeprefix("pg_").partition("-")[0] for each in libraries}
    prefix, dot, _ = name.lower().partition(".")
    return bool(dot) and prefix.removeprefix("pg_") not in stems


def parse_stored_settings(lines: Sequence[str]) -> dict[str, str]:
    """Read the rows of `STORED`.  A later one wins, as in PostgreSQL."""
    pairs = (each.partition("=") for each in lines)
    named = ((name.lower() if "." in name else name, text) for name, _, text in pairs)
    return {name: text for name, text in named if name not in NOT_CARRIED}


async def _load_libraries(link: Connection) -> None:
    for each in await fetch_column(link, LIBRARY_CALLS):
        # If it fails, the library's settings count as unknown.
        with suppress(psycopg.ProgrammingError, psycopg.NotSupportedError):
            async with link.transaction():
                await link.execute(each.encode())


async def read_settings(
    link: Connection, role: SourceRole, definitions: Sequence[CodeDefinition]
) -> tuple[dict[str, str], list[str]]:
    """Return the settings of the application's role, and the names of those that we can't see."""
    known = await fetch_column(link, "SELECT name FROM pg_settings")
    await _load_libraries(link)
    login = await fetch_value(link, "SELECT session_user") if role.is_login else role.name
    found, hidden = parse_stored_settings(await fetch_column(link, STORED, login)), list[str]()
    for name, text, origin in await fetch_rows(link, _OF_SESSION, list(MEANING), known):
        if role.is_login or origin == "client":
            found[name] = text
        elif name not in found and origin in _OF_LOGIN:
            hidden.append(name)
        else:
            found.setdefault(name, text)
    defined = await fetch_column(link, "SELECT lower(name) FROM pg_settings")
    for name in sorted(list_custom_settings(definitions) - {*defined, *found}):
        # The application can't read such a setting either.
        with suppress(psycopg.errors.InsufficientPrivilege):
            async with link.transaction():
                if text := await fetch_value(link, t"SELECT current_setting({name:l}, true)"):
                    found[name] = text
    return found, hidden


async def find_rejected_settings(link: Connection, settings: Mapping[str, str]) -> list[str]:
    """Name those of `MEANING` whose value this server does not accept."""
    refused = []
    for name in sorted(settings.keys() & {*MEANING} - {"search_path"}):
        if name == "default_text_search_config" and not settings[name].startswith("pg_catalog."):
            continue
        try:
            async with link.transaction(force_rollback=True):
                await fetch_rows(link, t"SELECT set_config({name:l}, {settings[name]:l}, true)")
        except psycopg.Error:
            refused.append(name)
    return refused


async def store_settings(
    copy: Connection, superuser: Connection, owner: str, settings: Mapping[str, str], libraries: Collection[str]
) -> dict[str, str | None]:
    """Store settings in the database of `copy`.  Return the reason of each failure, or None.

    The superuser stores only those that the application has made up.  It also overrides what the
    owner has for all databases, but only with values that the owner could set.
    """
    await _load_libraries(copy)
    database, outcomes = Identifier(copy.info.dbname), dict[str, str | None]()
    ours = dict(await fetch_rows(copy, "SELECT name, reset_val FROM pg_settings"))
    overridden = await fetch_column(superuser, _OVERRIDDEN, owner)
    for name, text in settings.items():
        is_overridden = name.lower() in overridden
        if name in MEANING and ours.get(name) == text and not is_overridden:
            continue
        is_made_up = name not in ours and may_set_unknown(name, libraries)
        try:
            target = sql.SQL("DATABASE {}").format(database)
            await _store_setting(superuser if is_made_up else copy, target, name, text)
            if is_overridden:
                target = sql.SQL("ROLE {} IN DATABASE {}").format(Identifier(owner), database)
                await _store_setting(superuser, target, name, text)
            outcomes[name] = None
        except (psycopg.ProgrammingError, psycopg.DataError) as error:
            outcomes[name] = format_error(error)
    return outcomes


async def _store_setting(link: Connection, target: sql.Composed, name: str, text: str) -> None:
    if name != "search_path":
        await fetch_rows(link, t"ALTER {target:q} SET {Identifier(*name.split('.')):i} = {text:l}")
        return
    # A literal would count as the name of one schema.
    async with link.transaction():
        await fetch_rows(link, t"SELECT pg_catalog.set_config('search_path', {text:l}, true)")
        await fetch_rows(link, t"ALTER {target:q} SET search_path FROM CURRENT")
