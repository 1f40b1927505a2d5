"""The singletons' leases in PostgreSQL.  `parts/jobs/postgres/claims.py` creates their table.

The proxy imports this module only when it needs a lease, because psycopg takes memory.
"""

from collections.abc import Callable
from typing import Final

from flightmode.model.app.worker_lease import LeaseRow
from flightmode.postgres.jobs_database_connection import JobsConnection, connect_through_proxy
from flightmode.postgres.sql.connection import Connection

_ANSWER_S: Final = 10.0
"""Short enough for several attempts within a lease."""
_SERVER: Final = "extract(epoch FROM pg_postmaster_start_time())::text"
_READ: Final = f"""
SELECT {_SERVER}, coalesce(token, ''), coalesce(machine, ''), coalesce(renewals, 0)
FROM (SELECT) AS one LEFT JOIN flightmode.leases ON worker = %s
"""
_CLAIM: Final = f"""
INSERT INTO flightmode.leases AS old SELECT %s, %s, %s, 0 WHERE {_SERVER} = %s
ON CONFLICT (worker) DO UPDATE SET token = excluded.token, machine = excluded.machine, renewals = 0
WHERE old.token = %s AND old.renewals = %s
"""
_RENEW: Final = """
UPDATE flightmode.leases SET renewals = renewals + 1 WHERE worker = %s AND token = %s RETURNING true
"""


class WorkerLeases(JobsConnection):
    """The table, through the proxy and as the application's role.  Raises PostgresError."""

    def __init__(self, read_login: Callable[[], str]) -> None:
        """`read_login` is called for each connection, because the password can change."""

        async def connect() -> Connection:
            return await connect_through_proxy(read_login())

        super().__init__(connect, _ANSWER_S)

    async def read_row(self, worker: str) -> LeaseRow:
        """Read the worker's row."""
        return LeaseRow(*(await self._query(_READ, worker))[0])

    async def claim_row(self, worker: str, seen: LeaseRow, token: str, machine: str) -> None:
        """Write the token, if the server and the row are still as `seen`."""
        await self._query(_CLAIM, worker, token, machine, seen.server, seen.token, seen.renewals)

    async def renew_row(self, worker: str, token: str) -> bool:
        """Count a renewal, and return whether the row has this token."""
        return bool(await self._query(_RENEW, worker, token))
