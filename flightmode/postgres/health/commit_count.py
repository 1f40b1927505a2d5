"""Asks the primary how many transactions it has committed, and how many clients it has."""

from typing import Final

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import fetch_rows, local_connection

_ASK_S: Final = 2.0
_COUNTS: Final = """
SELECT (SELECT coalesce(sum(pg_stat_get_db_xact_commit(oid)), 0)::bigint FROM pg_database
        WHERE datname <> current_database()),
       (SELECT count(*) FROM pg_stat_activity
        WHERE backend_type = 'client backend' AND application_name <> 'flightmode'
          AND NOT starts_with(usename::text, 'flightmode_'))
"""
"""It leaves out the database `postgres`, in which the agent asks several times a second."""


async def count_commits_and_clients(config: PostgresConfig) -> tuple[int, int]:
    """Raises PostgresError.  The commits count from the last crash or reset.

    PostgreSQL also counts a transaction that has only read.
    """
    async with local_connection(config, within_s=_ASK_S) as connection:
        ((commits, clients),) = await fetch_rows(connection, _COUNTS, within_s=_ASK_S)
    return int(commits), int(clients)
