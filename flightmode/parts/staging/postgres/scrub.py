"""Runs the user's scrub file, proves that it took effect, and erases what it leaves behind.

The exit status of psql proves little.  It is 0 after a `\\q`, with an open transaction, and after
any error once the file has turned ON_ERROR_STOP off.
"""

import os
import re
import secrets
from collections.abc import Sequence
from typing import Final

from flightmode import process
from flightmode.errors import PostgresCommandFailed, RequestWrong
from flightmode.model.app import jobs
from flightmode.model.drills import drill_database_name
from flightmode.parts.staging.postgres.remove_production_secrets import run_psql_script
from flightmode.parts.staging.postgres.scrub_decisions import ScrubDecisions
from flightmode.parts.staging.postgres.scrub_role import PRISTINE, allow_functions, allow_settings, grant_scrub_rights
from flightmode.postgres.settings import STAND_IN, SUPERUSER, PostgresConfig
from flightmode.postgres.sql.connection import HOME, fetch_rows, local_connection
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument, list_databases

OWN_DATABASES: Final = (jobs.DATABASE, drill_database_name.DATABASE)
_HELP: Final = "flightmode staging up --help"
_APPLICATION: Final = "scrub"
_OPTIONS: Final = (
    "-c role=none -c row_security=off -c default_transaction_read_only=off -c lc_messages=C "
    "-c statement_timeout=0 -c lock_timeout=0"
)
"""Overrides what could hide rows or errors.  The database's own search_path stays."""
_PLACE: Final = re.compile(r"^psql:<stdin>:(\d+): ", re.MULTILINE)
_ERROR: Final = re.compile(r"^psql:.*?: (ERROR|FATAL|PANIC|error):", re.MULTILINE)
_LACKS_RIGHTS: Final = re.compile(r"ERROR:  (permission denied|must be (owner|superuser))|is not permitted to log in")
_AS_SUPERUSER: Final = (
    "The file can't act as the superuser. To skip triggers, write "
    "`SET session_replication_role = replica`. For a setting, use ALTER DATABASE"
)

_NEXT_XID: Final = "SELECT pg_current_xact_id()::text::bigint"
_UNCOMMITTED: Final = """
SELECT count(*) FROM generate_series(%s::bigint + 1, %s::bigint - 1) AS xid
WHERE pg_xact_status(xid::text::xid8) IS DISTINCT FROM 'committed'
"""
_HAS_DATA: Final = """
SELECT EXISTS (SELECT FROM pg_class WHERE oid >= 16384 AND relkind IN ('r', 'm'))
  OR EXISTS (SELECT FROM pg_largeobject_metadata)
"""
"""16384 is the first OID that initdb doesn't use."""
_NO_SAMPLES: Final = """
DELETE FROM pg_statistic WHERE starelid >= 16384; DELETE FROM pg_statistic_ext_data;
VACUUM FULL pg_statistic_ext_data;
"""
"""A foreign table stores no rows, but its statistics have samples of them."""
_DOOMED: Final = "flightmode_unscrubbed"
_DOOM: Final = """
UPDATE pg_database SET datname = %s, datistemplate = false WHERE namesend(datname) = %s
"""
"""Renames a database before its DROP, because its own name may not be valid text."""

_REFRESH: Final = """
SET session_replication_role = replica;
SET row_security = on;
DO $$ DECLARE stale pg_catalog.regclass[]; before int; one pg_catalog.regclass; BEGIN
  stale := ARRAY(SELECT oid FROM pg_catalog.pg_class
    WHERE relkind OPERATOR(pg_catalog.=) 'm' AND relispopulated);
  FOREACH one IN ARRAY stale LOOP
    EXECUTE pg_catalog.format('REFRESH MATERIALIZED VIEW %s WITH NO DATA', one);
  END LOOP;
  LOOP
    before := pg_catalog.cardinality(stale);
    FOREACH one IN ARRAY stale LOOP
      BEGIN
        EXECUTE pg_catalog.format('REFRESH MATERIALIZED VIEW %s', one);
        stale := pg_catalog.array_remove(stale, one);
      EXCEPTION WHEN OTHERS THEN
        -- It may read another view that is still empty.
        CONTINUE;
      END;
    END LOOP;
    EXIT WHEN pg_catalog.cardinality(stale) OPERATOR(pg_catalog.=) before;
  END LOOP;
END $$;
SELECT oid::pg_catalog.regclass FROM pg_catalog.pg_class
WHERE relkind OPERATOR(pg_catalog.=) 'm' AND NOT relispopulated;
"""
"""The functions of a view may need the database's `search_path`, so each name has its schema."""
_ERASE_CATALOGS: Final = r"""
DELETE FROM pg_statistic;
UPDATE pg_statistic_ext_data
SET stxdndistinct = NULL, stxddependencies = NULL, stxdmcv = NULL, stxdexpr = NULL;
SELECT 'VACUUM (FULL, ANALYZE) ' || string_agg(oid::regclass::text, ', ') FROM pg_class
WHERE oid < 16384 AND relkind = 'r' \gexec
"""
"""ANALYZE alone keeps the old statistics of a table that is empty now."""
_ERASE_TABLES: Final = """
SET client_min_messages = error; SET row_security = on; VACUUM FULL; ANALYZE;
"""
"""Both warn of each catalog that the role does not own."""


def choose_database(names: Sequence[str], wanted: str | None) -> str:
    """Return the database to scrub.  Raises RequestWrong if it is unknown or ambiguous."""
    if wanted is not None:
        if wanted in names:
            return wanted
        text = f"there is no database {wanted!r}; the databases are: {', '.join(names)}"
        raise RequestWrong(text, hint=_HELP)
    theirs = [name for name in names if name not in (HOME, *OWN_DATABASES)]
    if len(theirs) > 1:
        text = f"several databases exist: choose one to scrub with --database: {', '.join(theirs)}"
        raise RequestWrong(text, hint=_HELP)
    return theirs[0] if theirs else HOME


def find_scrub_problem(
    ended: process.ProgramResult, last_word: str, wrote: int, uncommitted: int, *, keeps_tables: bool = False
) -> str | None:
    """Say why a run of the scrub file can't be trusted, or return None.

    psql prints `last_word` at the end of the file.  `wrote` counts the transactions that changed
    something, and `uncommitted` those among them that did not commit.  A file may consist of `-- keep:` lines.
    """
    if ended.status != 0 or _ERROR.search(ended.complaint):
        said = _PLACE.sub(r"line \1: ", ended.complaint).strip()
        if _LACKS_RIGHTS.search(said):
            said += f"\n{_AS_SUPERUSER}"
        return said[-2000:] or f"psql exited with {ended.status}"
    if last_word not in ended.output:
        return "it did not run to its end. Look for a \\q, or a COPY without its \\."
    if uncommitted:
        return (
            "some of its changes were not committed. End each BEGIN with COMMIT, also before a "
            "\\c. Use no ROLLBACK, no PREPARE TRANSACTION, and no EXCEPTION that undoes a change"
        )
    return None if wrote or keeps_tables else "it changed nothing"


async def run_scrub_file(config: PostgresConfig, database: str, statements: str) -> None:
    """Run the scrub file with psql, as the role of `stand_in`.  Raises RequestWrong.

    Nothing else may write to the server meanwhile, not even autovacuum.
    """
    last_word = secrets.token_hex(16)
    # The semicolon ends a last statement that has none.
    script = statements.removeprefix("\N{BYTE ORDER MARK}") + f"\n;\n\\echo {last_word}\n"
    theirs = [each for each in await list_databases(config, templates=True) if each != PRISTINE]
    await grant_scrub_rights(config, theirs)
    await allow_functions(config, theirs, statements)
    await allow_settings(config, statements)
    async with local_connection(config, within_s=60.0, database=PRISTINE) as link:
        # After a `\c - postgres`, the owners' triggers and checks would run as the superuser.
        await fetch_rows(link, f"ALTER ROLE {SUPERUSER} NOLOGIN", within_s=None)
        try:
            ((first,),) = await fetch_rows(link, _NEXT_XID, within_s=None)
            ended = await _run_psql(config, database, script)
            ((last,),) = await fetch_rows(link, _NEXT_XID, within_s=None)
        finally:
            await fetch_rows(link, f"ALTER ROLE {SUPERUSER} LOGIN", within_s=None)
        ((uncommitted,),) = await fetch_rows(link, _UNCOMMITTED, (first, last), within_s=None)
    keeps_tables = bool(ScrubDecisions.parse(statements).kept)
    fault = find_scrub_problem(ended, last_word, last - first - 1, uncommitted, keeps_tables=keeps_tables)
    if fault is not None:
        text = f"the --scrub file failed, and the copy was deleted: {fault}"
        raise RequestWrong(text, hint=_HELP)


async def _run_psql(config: PostgresConfig, database: str, script: str) -> process.ProgramResult:
    psql = (str(config.bin_dir / "psql"), "-XqAt", "-vON_ERROR_STOP=1", "-f-")
    environment = {
        "LC_ALL": "C",
        "PATH": "/usr/bin:/bin",
        "PGAPPNAME": _APPLICATION,
        "PGCLIENTENCODING": "UTF8",
        "PGOPTIONS": _OPTIONS,
        # A `\c` with a connection string uses the defaults, which would lead to production.
        "PGHOST": str(config.socket_dir),
        "PGPORT": str(config.port),
        "PGUSER": STAND_IN,
    }
    argv, user = (
        (*psql, build_dbname_argument(config, database, user=STAND_IN)),
        process.ProgramUser(config.uid, config.gid),
    )
    return await process.run_program(argv, environment, user=user, given=os.fsencode(script))


def has_logged_connection(log: bytes, database: str) -> bool:
    """Whether the scrub file connected to the database, by the log of `log_connections`."""
    name = os.fsencode(database).replace(b"\n", b"\n\t")
    return b" database=%b application_name=%b\n" % (name, _APPLICATION.encode()) in log


async def erase_traces(config: PostgresConfig, database: str) -> list[str]:
    """Rebuild all that still holds the old values: materialized views, statistics and files.

    Returns the materialized views that are empty now.  Raises PostgresCommandFailed.
    """
    # The file may have made roles and tables, and VACUUM skips a table that is not the role's.
    await grant_scrub_rights(config, [database])
    views = await _run_erase_script(config, database, _REFRESH)
    await run_psql_script(config, database, _ERASE_CATALOGS)
    await _run_erase_script(config, database, _ERASE_TABLES)
    return views


async def _run_erase_script(config: PostgresConfig, database: str, script: str) -> list[str]:
    ended = await _run_psql(config, database, script)
    if ended.status != 0:
        said = _PLACE.sub("", ended.complaint).strip()[-2000:]
        raise PostgresCommandFailed(f"the old values in {database!r} can't be erased: {said}")
    return ended.output.splitlines()


async def drop_if_it_has_data(config: PostgresConfig, database: str) -> bool:
    """Drop a database that was not scrubbed, and return whether it had data.

    `postgres` and `template1` come back empty, because tools expect them.
    """
    if database == PRISTINE:
        return False
    if (await run_psql_script(config, database, _HAS_DATA)).strip() == "f":
        await run_psql_script(config, database, _NO_SAMPLES)
        return False
    async with local_connection(config, within_s=60.0, database=PRISTINE) as link:
        await fetch_rows(link, _DOOM, (_DOOMED, os.fsencode(database)), within_s=None)
        await fetch_rows(link, f"DROP DATABASE {_DOOMED} WITH (FORCE)", within_s=None)
        if database in (HOME, "template1"):
            create = t"CREATE DATABASE {database:i} TEMPLATE template0 IS_TEMPLATE {database != HOME:l}"
            await fetch_rows(link, create, within_s=None)
    return True
