"""Vacuums the tables that cause a wraparound, also while PostgreSQL refuses transaction IDs."""

import os
from typing import Final

from flightmode.errors import PostgresCommandFailed
from flightmode.model.monitoring.first_aid import WRAPAROUND_AGE
from flightmode.polling import Poll
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.postgres.sql.non_utf8_names import build_dbname_argument
from flightmode.postgres.system.run_program import run_as_postgres

_OLD: Final = WRAPAROUND_AGE // 2
"""Half the limit, so that no table reaches it soon afterwards."""
_ASK_S: Final = 60.0
_AUTOVACUUM_S: Final = 180.0
"""Three times the default `autovacuum_naptime`."""
_POLL_S: Final = 0.5

_DATABASES: Final = """
SELECT namesend(datname), datallowconn FROM pg_database,
  greatest(age(datfrozenxid), mxid_age(datminmxid)) AS oldness
WHERE datconnlimit <> -2 AND oldness >= %s ORDER BY oldness DESC, datname
"""
_OLD_TABLES: Final = f"""
FROM pg_class, greatest(age(relfrozenxid), mxid_age(relminmxid)) AS oldness
WHERE relkind IN ('r', 'm', 't') AND relfrozenxid <> '0' AND oldness >= {_OLD}
"""
_VACUUM: Final = "VACUUM (TRUNCATE off, INDEX_CLEANUP off, PROCESS_TOAST off)"
"""Truncation and ANALYZE need a transaction ID.  Freezing needs no index, and a TOAST table has
an age of its own."""
_SCRIPT: Final = rf"""
SET client_encoding = SQL_ASCII; SET vacuum_cost_delay = 0; SET lock_timeout = '60s';
SET vacuum_freeze_table_age = 0; SET vacuum_multixact_freeze_table_age = 0;
SET vacuum_freeze_min_age = 1000000; SET vacuum_multixact_freeze_min_age = 1000000;
SELECT '{_VACUUM} ' || oid::regclass {_OLD_TABLES} AND relpersistence <> 't'
ORDER BY oldness DESC \gexec
{_VACUUM} pg_am;
SELECT CASE relpersistence WHEN 't' THEN 'the temporary table ' ELSE 'the table ' END
  || oid::regclass {_OLD_TABLES} ORDER BY oldness DESC LIMIT 1;
"""
"""psql continues after a table that fails.  Any VACUUM updates the database's age, so one small
table is always vacuumed.  Only its own session can vacuum a temporary table."""


async def freeze_oldest_tables(config: PostgresConfig) -> list[str]:
    """Vacuum the old tables, oldest first, and return what has stayed old.  Raises PostgresError.

    Autovacuum alone can enter a database such as template0, because allowing connections needs a
    transaction ID.  It does so even if it is turned off, once no other database is older.
    """
    left = []
    psql = (str(config.bin_dir / "psql"), "-XqAt")
    for name in [name for name, is_open in await _list_old_databases(config, _OLD) if is_open]:
        shown = os.fsencode(name).decode(errors="replace")
        try:
            table = await run_as_postgres(
                config, (*psql, build_dbname_argument(config, name, as_ours=True)), given=_SCRIPT
            )
        except PostgresCommandFailed as failure:
            left.append(f"database {shown} ({failure.message})")
        else:
            left += [f"{table.strip()} of database {shown}"] if table.strip() else []
    async for _ in Poll(0.0 if left else _AUTOVACUUM_S, _POLL_S):
        closed = [name for name, is_open in await _list_old_databases(config, WRAPAROUND_AGE) if not is_open]
        if not closed:
            break
    names = (os.fsencode(name).decode(errors="replace") for name in closed)
    return [*left, *(f"database {name}, which only autovacuum can enter" for name in names)]


async def _list_old_databases(config: PostgresConfig, age: int) -> list[tuple[str, bool]]:
    """Return the databases of this age, oldest first, and whether each accepts connections."""
    async with local_connection(config, within_s=_ASK_S) as link:
        rows = await fetch_rows(link, _DATABASES, (age,), within_s=_ASK_S)
    return [(os.fsdecode(name), is_open) for name, is_open in rows]
