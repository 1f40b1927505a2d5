"""Lets pg_restore's sessions lift their own limit on memory.

pg_restore opens them whenever it needs them, and they are no superuser's.  So each calls a function
of the superuser's first, which works only for the import's role.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from string.templatelib import Template
from typing import Final

from flightmode.parts.imports.postgres.connections import fetch_rows
from flightmode.parts.imports.postgres.temporary_target_database import ImportRecord, ImportTarget
from flightmode.postgres.sql.lift_memory_limit import NO_PARALLEL_WORKERS, build_lift_statement
from flightmode.postgres.sql.templates import render_sql

LIFT_OWN_LIMIT: Final = f"SELECT pg_catalog.flightmode_import_lift(); {NO_PARALLEL_WORKERS};\n"
_CREATE: Final = """
CREATE FUNCTION pg_catalog.flightmode_import_lift() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS {};
GRANT EXECUTE ON FUNCTION pg_catalog.flightmode_import_lift() TO PUBLIC
"""
_DROP: Final = "DROP FUNCTION pg_catalog.flightmode_import_lift()"


def _build_function_body(role: str) -> Template:
    """A privilege can't replace the check, because pg_restore has already taken the owner's role."""
    return t"""
BEGIN
  IF session_user <> {role} THEN
    RAISE insufficient_privilege USING MESSAGE = 'only an import may lift its limit on memory';
  END IF;
  EXECUTE format({build_lift_statement("%s")}, pg_backend_pid());
END
"""


@asynccontextmanager
async def allow_lifting(target: ImportTarget, record: ImportRecord) -> AsyncIterator[None]:
    """Let the import's role run `LIFT_OWN_LIMIT` in the copy.  After an error, the caller drops the copy."""
    body = render_sql(_build_function_body(record.name))
    async with target.connect_as_superuser(record.name) as link:
        await fetch_rows(link, _CREATE, body)
    yield
    async with target.connect_as_superuser(record.name) as link:
        await fetch_rows(link, _DROP)
