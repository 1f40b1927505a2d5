"""The deep probe: a new connection, and a small write that reaches the disk (S10)."""

import asyncio
import time

import psycopg

from flightmode.errors import ServerConnectTimeout, ServerRefusedConnection, ServerSilent
from flightmode.postgres.port import PROBE_S
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import Connection, fetch_rows, open_local


class DeepProbe:
    """Runs one probe at a time.  If the disk delays a write, the next probe waits for that write.

    Each new write would hold a backend, until clients had no connections left.
    """

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._write: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """See `port.Postgres.probe`."""
        began_s = time.monotonic()
        if self._write is None:
            try:
                connection = await open_local(self._config, within_s=PROBE_S)
            except ServerSilent:
                raise ServerConnectTimeout(f"no new connection within {PROBE_S:g} s") from None
            self._write = asyncio.create_task(_run_probe_write(connection))
        left_s = max(0.0, began_s + PROBE_S - time.monotonic())
        await asyncio.wait({self._write}, timeout=left_s)
        if not self._write.done():
            raise ServerSilent(f"a small write took longer than {PROBE_S:g} s")
        written, self._write = self._write, None
        try:
            written.result()
        except psycopg.Error as error:
            raise ServerRefusedConnection(str(error).strip(), sqlstate=error.sqlstate or "") from None

    async def close(self) -> None:
        """Cancel a pending write."""
        if self._write is not None:
            self._write.cancel()
            await asyncio.wait({self._write})
            self._write = None


async def _run_probe_write(connection: Connection) -> None:
    try:
        await fetch_rows(connection, queries.PROBE, within_s=None)
    finally:
        await connection.close()
