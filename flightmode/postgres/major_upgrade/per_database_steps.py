"""The work in each database before and after pg_upgrade: our functions, statistics, extensions."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final, LiteralString

from psycopg import sql

from flightmode.errors import ServerRefusedConnection
from flightmode.postgres.major_upgrade.gather_facts import PATIENT
from flightmode.postgres.major_upgrade.pg_upgrade import KEEPS_STATISTICS
from flightmode.postgres.major_upgrade.rebuild_text_search_indexes import OWNER, WHY_EXPOSED, list_exposed_tables
from flightmode.postgres.major_upgrade.update_extensions import build_update_statement
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import non_utf8_names
from flightmode.postgres.sql.connection import Connection, fetch_rows
from flightmode.postgres.sql.lock_timeout_session import open_short_session
from flightmode.postgres.sql.temporary_role import log_in_like_owner, run_statement

_ANSWER_S: Final = 30.0
_USUAL_RIGHTS: Final = """
UPDATE pg_proc SET proacl = NULL WHERE pronamespace = 'pg_catalog'::regnamespace
  AND starts_with(proname, 'flightmode_') AND proacl IS NOT NULL
"""
"""pg_dump leaves out the functions that version 0.2.0 stored, but not grants on them, and pg_upgrade
fails at those."""
_COARSE: Final = ("SET default_statistics_target = 1", "SET default_statistics_target = 10")
_FULL: Final = "RESET default_statistics_target"
_OWNERS: Final = f"""
SELECT {OWNER}::bigint,
  array_agg(textsend(format('%s.%I', relnamespace::regnamespace, relname)) ORDER BY relpages)
FROM pg_class WHERE relkind IN ('r', 'm', 'p') AND relpersistence <> 't' GROUP BY 1 ORDER BY 1 DESC
"""
_OUTDATED: Final = """
SELECT name::text, current_database()::text FROM pg_available_extensions
WHERE installed_version <> default_version ORDER BY 1
"""


async def reset_function_grants(config: PostgresConfig) -> None:
    """Give our functions in pg_catalog the default rights.  Raises PostgresError."""
    for database in await non_utf8_names.list_databases(config, templates=True):
        async with _open_untimed_session(config, database) as link:
            await fetch_rows(link, _USUAL_RIGHTS, within_s=_ANSWER_S)


def analyze_stages(major: int) -> tuple[LiteralString, ...]:
    """Return the settings for each round of ANALYZE.  Without statistics, coarse ones come first.

    18 keeps the columns' statistics, but neither extended ones nor the counts for autovacuum.
    """
    return (_FULL,) if major >= KEEPS_STATISTICS else (*_COARSE, _FULL)


async def analyze_databases(config: PostgresConfig) -> list[str]:
    """Gather statistics, and return what failed.  Raises PostgresError.

    Each owner analyzes its own tables, because that runs the functions of their indexes.
    """
    failed = {}
    for stage in analyze_stages(config.pg_major):
        for database in await non_utf8_names.list_databases(config):
            async with _open_untimed_session(config, database) as link:
                owners = await fetch_rows(link, _OWNERS, within_s=_ANSWER_S)
            for owner, tables in owners:
                exposed = await list_exposed_tables(config, database)
                async with log_in_like_owner(config, database, owner) as link:
                    await fetch_rows(link, stage, within_s=_ANSWER_S)
                    for table in tables:
                        name = f"{table.decode(errors='replace')} in the database {database}"
                        if table in exposed:
                            failed[name] = WHY_EXPOSED
                            continue
                        failed[name] = await _try_statement(link, b"ANALYZE " + table)
    return [f"ANALYZE failed for {name}: {why}" for name, why in failed.items() if why]


async def update_extensions(config: PostgresConfig) -> list[str]:
    """Update each extension to its new default version, and return what failed."""
    failed = []
    for database in await non_utf8_names.list_databases(config, templates=True):
        async with _open_untimed_session(config, database) as link:
            for name, where in await fetch_rows(link, _OUTDATED, within_s=_ANSWER_S):
                update = sql.SQL("ALTER EXTENSION {} UPDATE").format(sql.Identifier(name))
                if why := await _try_statement(link, build_update_statement(name).as_bytes(link)):
                    failed.append(f"{update.as_string()} failed in the database {where}: {why}")
    return failed


async def _try_statement(link: Connection, statement: bytes) -> str:
    """Run a statement, and return its error.  A lost connection raises ServerUnwilling."""
    try:
        await run_statement(link, statement)
    except ServerRefusedConnection as refusal:
        if link.broken:
            raise
        return refusal.message.partition("\nCONTEXT:")[0]
    return ""


@asynccontextmanager
async def _open_untimed_session(config: PostgresConfig, database: str) -> AsyncIterator[Connection]:
    async with open_short_session(config, database) as link:
        await fetch_rows(link, PATIENT, within_s=_ANSWER_S)
        yield link
