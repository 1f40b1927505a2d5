"""Lifts the limit on memory for the workers that apply the changes of an import's source.

PostgreSQL starts such a worker by itself, for example after a failover, and it runs no statement of
ours.  One that meets a large value before we see it fails, and PostgreSQL starts another.
"""

from typing import Final

from flightmode.polling import Poll
from flightmode.postgres.settings import IMPORT_PREFIX, PostgresConfig
from flightmode.postgres.sql.lift_memory_limit import build_lift_statement
from flightmode.postgres.sql.lock_timeout_session import open_short_session, query_rows

_START_S: Final = 2.0
"""Well above our `wal_retrieve_retry_interval`, after which a failed worker starts again."""
_POLL_S: Final = 0.02
"""Less than a worker needs to log in to the source and to receive a large value."""
_WORKERS: Final = f"""
SELECT pid FROM pg_subscription AS s JOIN pg_roles AS owner ON owner.oid = subowner
LEFT JOIN pg_stat_subscription ON subid = s.oid
WHERE subenabled AND starts_with(s.subname, '{IMPORT_PREFIX}') AND (rolname = s.subname OR rolsuper)
  AND NOT pg_is_in_recovery()
"""
"""The name alone proves nothing, because since PostgreSQL 16 other roles can create subscriptions."""


async def lift_import_workers(config: PostgresConfig) -> None:
    """Lift the limit of each import's worker, and wait briefly for a missing one.  Raises PostgresError."""
    lifted = set[int]()
    async with open_short_session(config) as link:
        async for _ in Poll(_START_S, _POLL_S):
            pids = {pid for (pid,) in await query_rows(link, _WORKERS)}
            for pid in pids - lifted - {None}:
                await query_rows(link, build_lift_statement(pid).encode())
                lifted.add(pid)
            if None not in pids:
                return
