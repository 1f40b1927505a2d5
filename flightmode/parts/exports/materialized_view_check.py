"""Compares the materialized views that a load has refreshed with the original's.  Pure.

PostgreSQL can't load old rows into one.  So the file has a hash of each view's rows.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from flightmode.parts.imports.postgres.search_path_parsing import join_path, list_ddl_schemas
from flightmode.postgres.sql.row_transfer_session import EXACT_TEXT
from flightmode.postgres.sql.templates import render_sql

_HASH: Final = (
    "SELECT count(*) || ' ' || coalesce(sum(('x' || left(md5(ROW(v.*)::text), 16))::bit(64)::bigint), 0) FROM {} AS v"
)
_REPORT: Final = """
DECLARE one record; found text; differing text[]; BEGIN
  PERFORM {settings};
  FOR one IN SELECT * FROM (VALUES {values}) AS views (name, query, hash) LOOP
    EXECUTE one.query INTO found;
    IF found IS DISTINCT FROM one.hash THEN differing := differing || one.name; END IF;
  END LOOP;
  IF differing IS NOT NULL THEN
    RAISE 'All rows are loaded. But these materialized views were refreshed, and were not seen '
      'to equal the original''s, which may be out of date: %', array_to_string(differing, ', ');
  END IF;
END
"""


def _build_settings(path: Sequence[str]) -> str:
    """The planner may read a function of a view's index, which needs the path."""
    wanted = EXACT_TEXT | {"search_path": join_path(list_ddl_schemas(path))}
    calls = (render_sql(t"pg_catalog.set_config({name}, {text}, true)") for name, text in wanted.items())
    return ", ".join(calls)


def build_hash_script(views: Sequence[str], path: Sequence[str]) -> str:
    """Return a script for psql.  Its last lines are the hashes of these views."""
    return (
        "SET client_encoding = 'UTF8'; SET standard_conforming_strings = on;\n"
        f"SET statement_timeout = 0; BEGIN READ ONLY; SELECT {_build_settings(path)};\n"
        + "".join(f"{_HASH.format(each)};\n" for each in views)
    )


def build_view_check(hashes: Mapping[str, str], path: Sequence[str]) -> str:
    """Return a block that fails if a view has another hash.  An empty hash equals none."""
    values = ",\n    ".join(render_sql(t"({name}, {_HASH.format(name)}, {each})") for name, each in hashes.items())
    return _REPORT.format(settings=_build_settings(path), values=values)
