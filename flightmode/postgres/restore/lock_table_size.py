"""Finds out whether a restored server has enough locks for pg_dump.

pg_dump locks each table and each sequence that it reads, until its end.  The cluster's own clients
never do that, so its settings need not allow it.  PostgreSQL's defaults promise 6,400 locks.
"""

from typing import Final

from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.lock_timeout_session import open_short_session, query_rows
from flightmode.postgres.sql.non_utf8_names import list_databases

_NEEDED: Final = """
SELECT count(*) / current_setting('max_connections')::int + 1, current_setting('max_locks_per_transaction')::int
FROM pg_class WHERE relkind NOT IN ('i', 'I', 't', 'c')
"""
"""All sessions share one table of locks, whose size is the product of these two settings."""


async def find_higher_lock_limit(config: PostgresConfig) -> int | None:
    """Return the `max_locks_per_transaction` that is enough, if today's is not.  Raises PostgresError."""
    higher = []
    for database in await list_databases(config, templates=True):
        async with open_short_session(config, database) as link:
            ((needed, limit),) = await query_rows(link, _NEEDED)
        if needed > limit:
            higher.append(int(needed))
    return max(higher, default=None)
