"""What decides a database's answers, besides the statements of its dump.  Pure."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from flightmode.parts.imports.postgres import source_inspection
from flightmode.parts.imports.postgres.copy_database_settings import MEANING, STORED, parse_stored_settings
from flightmode.parts.imports.postgres.search_path_dependents import (
    CodeDefinition,
    LoadOrder,
    find_current_role_users,
    find_load_order,
    find_path_bound_functions,
    find_path_inheritors,
    list_custom_settings,
)
from flightmode.parts.imports.postgres.search_path_parsing import USER, resolve_path
from flightmode.postgres.sql.templates import render_sql

_OWNER: Final = "(SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database())"
LOCALE_PROBE: Final = """(
  SELECT md5(convert_to(string_agg(word || upper(word) || lower(word), ' ' ORDER BY word), 'UTF8'))
  FROM (SELECT unnest(string_to_array('a,A,aa,ab,a c,_c,ae,af,B,ch,cz,i,I,j,nz,oz,y,z,10,9', ','))
    UNION ALL SELECT chr(code) FROM unnest(ARRAY[196, 223, 228, 229, 233, 241, 246]) AS code
    WHERE current_setting('server_encoding') IN ('UTF8', 'LATIN1')) AS words (word))"""
"""A hash of how the database sorts words and changes their case.  Names of locales don't tell."""
FACTS: Final = f"""
SET standard_conforming_strings = on; SET quote_all_identifiers = off;
{source_inspection.OWN.format("ARRAY[]")}
SELECT json_build_object(
  'major', current_setting('server_version_num')::int / 10000,
  'encoding', current_setting('server_encoding'),
  'locale_probe', {LOCALE_PROBE},
  'database', (SELECT to_json(d) FROM pg_database AS d WHERE datname = current_database()),
  'forced', ARRAY(SELECT label FROM rel WHERE relrowsecurity AND relforcerowsecurity ORDER BY 1),
  'bypasses', (SELECT rolsuper OR rolbypassrls FROM pg_roles WHERE rolname = {_OWNER}),
  'owner', {_OWNER},
  'owner_roles', ARRAY(SELECT rolname FROM pg_roles WHERE pg_has_role({_OWNER}, oid, 'USAGE')),
  'tables', ARRAY(SELECT ARRAY[nspname, relname] FROM rel WHERE relkind IN ('r', 'p')),
  'views', ARRAY(SELECT ARRAY[format('%I.%I', nspname, relname), CASE WHEN NOT EXISTS (
      SELECT FROM pg_roles AS r WHERE rolsuper AND pg_has_role(relowner, r.oid, 'MEMBER'))
    THEN pg_get_userbyid(relowner)::text END] FROM rel WHERE relkind = 'm' AND relispopulated),
  'schemas', ARRAY(SELECT nspname FROM space),
  'extensions', ARRAY(SELECT extname FROM pg_extension),
  'stored', ARRAY({STORED.format(_OWNER)}),
  'built_in', (SELECT json_object_agg(name, boot_val) FROM pg_settings),
  'privileged', ARRAY(SELECT name FROM pg_settings WHERE context <> 'user'),
  'files', (SELECT json_object_agg(lower(name), setting ORDER BY seqno) FROM pg_file_settings),
  'visible', ARRAY(SELECT ARRAY[nspname, name] FROM ({source_inspection.VISIBLE}) AS named),
  'definitions', ARRAY(SELECT to_json(one) FROM ({source_inspection.DEFINITIONS}) AS one))
"""
"""Reads only catalogs.  The superuser's session overrides the server's settings, so these come
from the files."""
_PLAIN_LOCALES: Final = ("C", "POSIX", "C.UTF-8", "C.utf8")


@dataclass(frozen=True, slots=True)
class ExportFacts:
    """A database, as its owner gets it."""

    major: int = 0
    encoding: str = "UTF8"
    owner: str = ""
    owner_roles: Sequence[str] = ()
    """The roles whose policies apply to the owner."""
    settings: Mapping[str, str] = field(default_factory=dict)
    path: Sequence[str] = ()
    path_functions: Sequence[str] = ()
    """The functions that need `path` for an index or a materialized view."""
    role_readers: Sequence[str] = ()
    """The objects that give other answers to a role with another name."""
    order: LoadOrder = field(default_factory=LoadOrder)
    locale: str = ""
    """As options of CREATE DATABASE."""
    locale_probe: str = ""
    forced: Sequence[str] = ()
    """The tables whose row security applies to their owner too."""
    owner_bypasses: bool = False
    user_paths: Sequence[str] = ()
    """The objects with `"$user"` in a `search_path` of their own."""
    views: Mapping[str, str | None] = field(default_factory=dict)
    """The filled materialized views, and their owners.  None stands for a superuser."""
    view_hashes: Mapping[str, str] = field(default_factory=dict)
    schemas: Sequence[str] = ()


def _format_locale(database: Mapping[str, Any]) -> str:
    """Describe a row of pg_database."""
    provider = {"i": "icu", "b": "builtin"}.get(database["datlocprovider"], "libc")
    options = {
        "LC_COLLATE": database["datcollate"],
        "LC_CTYPE": database["datctype"],
        "LOCALE_PROVIDER": provider,
        f"{provider.upper()}_LOCALE": database.get("datlocale") or database.get("daticulocale"),
        "ICU_RULES": database.get("daticurules"),
    }
    return " ".join(render_sql(t"{name:raw} {text}") for name, text in options.items() if text)


def parse_facts(answer: Mapping[str, Any]) -> ExportFacts:
    """Read the result of `FACTS`."""
    owner, files = answer["owner"], answer["files"] or {}
    definitions = [CodeDefinition(**each) for each in answer["definitions"]]
    settings = {name: files.get(name.lower(), answer["built_in"][name]) for name in MEANING}
    read = list_custom_settings(definitions)
    settings |= {
        name: text
        for name, text in files.items()
        if name in read or ("." in name and name.partition(".")[0] in answer["extensions"])
    }
    settings |= parse_stored_settings(answer["stored"])
    settings = {
        name: "C" if name.startswith("lc_") and text in _PLAIN_LOCALES else text
        for name, text in settings.items()
        if text is not None and name not in answer["privileged"]
    }
    path = resolve_path(settings["search_path"], owner)
    visible = {name for schema, name in answer["visible"] if schema in path}
    # For another role, "$user" in a function's own path no longer means the owner's schema.
    has_schema = owner in answer["schemas"]
    user_paths = [str(each) for each in definitions if USER in each.text]
    helpers = find_path_inheritors(definitions, path, owner, answer["schemas"])
    return ExportFacts(
        answer["major"],
        answer["encoding"],
        owner,
        answer["owner_roles"],
        settings,
        path,
        find_path_bound_functions(definitions, visible, helpers),
        sorted({*find_current_role_users(definitions), *(user_paths if has_schema else ())}),
        find_load_order(definitions, answer["tables"]),
        _format_locale(answer["database"]),
        answer["locale_probe"],
        answer["forced"],
        answer["bypasses"],
        user_paths,
        dict(answer["views"]),
        schemas=answer["schemas"],
    )
