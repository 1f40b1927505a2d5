"""Opens a session for observing the server.  That may take longer than one observation."""

import asyncio

from flightmode.errors import ServerSilent
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql.connection import Connection, abort, open_local

_OPENS_S = 5.0


class Opening:
    """At most one is under way.  Who gives up after each look and begins anew gets none from a
    server that has much to do, and takes it for one that has not come up."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._begun: asyncio.Task[Connection] | None = None

    async def get(self, within_s: float) -> Connection:
        """Raises ServerSilent: not yet, so ask again; ServerUnwilling."""
        if self._begun is None:
            self._begun = asyncio.create_task(open_local(self._config, within_s=_OPENS_S))
        await asyncio.wait({self._begun}, timeout=within_s)
        if not self._begun.done():
            raise ServerSilent(f"no session within {within_s:g} s")
        begun, self._begun = self._begun, None
        return begun.result()

    async def drop(self) -> None:
        """The server that was asked is gone, or nobody looks any more."""
        begun, self._begun = self._begun, None
        if begun is None:
            return
        begun.cancel()
        await asyncio.wait({begun})
        if not begun.cancelled() and begun.exception() is None:
            connection = begun.result()
            abort(connection)
            await connection.close()
