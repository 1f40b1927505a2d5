"""Opens a session for observing the server.  That may take longer than one observation."""

import asyncio

from flightmode.errors import ServerSilent
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import Connection, abort, open_local

_OPENS_S = 5.0


class PendingConnection:
    """One connection attempt that can span several observations.

    A new attempt at each observation would never succeed on a busy server, which would then look as
    if it had not started.
    """

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._begun: asyncio.Task[Connection] | None = None

    async def await_connection(self, within_s: float) -> Connection:
        """Return the connection.  Raises ServerSilent if it is not open yet, or ServerUnwilling."""
        if self._begun is None:
            self._begun = asyncio.create_task(open_local(self._config, within_s=_OPENS_S))
        await asyncio.wait({self._begun}, timeout=within_s)
        if not self._begun.done():
            raise ServerSilent(f"no session within {within_s:g} s")
        begun, self._begun = self._begun, None
        return begun.result()

    async def cancel(self) -> None:
        """Cancel the attempt, because the server is gone or is no longer observed."""
        begun, self._begun = self._begun, None
        if begun is None:
            return
        begun.cancel()
        await asyncio.wait({begun})
        if not begun.cancelled() and begun.exception() is None:
            connection = begun.result()
            abort(connection)
            await connection.close()
