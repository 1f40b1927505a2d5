"""Asks PostgreSQL which sessions wait for which.  The same connection holds the locks of the fence."""

import asyncio
from collections.abc import Callable
from typing import Final
from urllib.parse import unquote, urlsplit

import psycopg
from psycopg.conninfo import make_conninfo

from flightmode.parts.app.migration.fence import MigrationFence
from flightmode.parts.app.migration.rules.locks import LockWait
from flightmode.postgres.sql.login import connect

POLL_S: Final = 0.05
_RECONNECT_S: Final = 0.5
_WAITS: Final = """
WITH locks AS MATERIALIZED (SELECT pid, locktype, mode, granted, virtualtransaction FROM pg_catalog.pg_locks)
SELECT coalesce(waiter.application_name, ''), coalesce(blocker.application_name, ''), wanted.locktype, wanted.mode,
    blocking.pid, coalesce((SELECT min(virtualtransaction) FROM locks WHERE pid = blocking.pid), ''),
    blocker.pid IS NOT NULL AND blocker.usesysid IS NULL
FROM locks wanted
CROSS JOIN pg_catalog.unnest(pg_catalog.pg_blocking_pids(wanted.pid)) blocking (pid)
LEFT JOIN pg_catalog.pg_stat_activity waiter ON waiter.pid = wanted.pid
LEFT JOIN pg_catalog.pg_stat_activity blocker ON blocker.pid = blocking.pid
WHERE NOT wanted.granted"""
_TRANSACTIONS: Final = "SELECT DISTINCT virtualtransaction FROM pg_catalog.pg_locks"
_PIN: Final = "SELECT pg_catalog.pg_advisory_lock_shared(pg_catalog.hashtext('flightmode migration guard'))"
"""Pins a server connection in the proxy.  Customers who queue behind a lock could otherwise take the whole pool."""


class LockWatch:
    """The latest view of the server's locks.  It is empty while the server does not answer."""

    def __init__(self, host: str, port: int, url: str) -> None:
        """Only the login is taken from `url`, which may have the scheme and the options of another driver."""
        parts = urlsplit(url)
        login = {"user": parts.username, "password": parts.password, "dbname": parts.path.removeprefix("/")}
        self._address = make_conninfo(
            host=host,
            port=port,
            application_name="flightmode migration guard",
            options="-c jit=off",
            sslmode="disable",
            **{name: unquote(value or "") for name, value in login.items()},
        )
        self.fence = MigrationFence()
        self.is_connected = asyncio.Event()
        self.problem = "it does not answer"
        self.waits: list[LockWait] = []
        self.awaited = set[str]()
        """Virtual transaction IDs.  Each is removed when its transaction has ended."""

    async def keep_watching(self, is_needed: Callable[[], bool]) -> None:
        """Run until cancelled.  The waits are read only while `is_needed`."""
        while True:
            try:
                await self._watch(is_needed)
            except psycopg.Error as failure:
                self.problem = " ".join(str(failure).split())
            self.is_connected.clear()
            self.waits = []
            await asyncio.sleep(_RECONNECT_S)

    async def _watch(self, is_needed: Callable[[], bool]) -> None:
        async with await connect(self._address) as connection:
            await connection.execute(_PIN)
            while not connection.closed:
                await self.fence.maintain(connection)
                # Only now, so that the guard reports a lasting error of the fence instead of waiting forever.
                self.is_connected.set()
                rows = await (await connection.execute(_WAITS)).fetchall() if is_needed() else []
                self.waits = [LockWait(*row) for row in rows]
                if self.awaited:
                    open_rows = await (await connection.execute(_TRANSACTIONS)).fetchall()
                    self.awaited &= {transaction for (transaction,) in open_rows}
                await asyncio.sleep(POLL_S)
