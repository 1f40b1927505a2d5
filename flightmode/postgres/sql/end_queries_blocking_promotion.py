"""Ends the queries that delay a standby's promotion.

A promotion first replays what was received, and PostgreSQL lets a query that is in the way of that
go on for `max_standby_streaming_delay`, 30 s by default (manual, 27.4.2 "Handling Query
Conflicts").  All writers would wait for one reader.
"""

import asyncio

import structlog

from flightmode.errors import PostgresError
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.process.background_tasks import start_reported_task

_log = structlog.get_logger("postgres.readers")

_ACT_S = 5.0
_POLL_S = 0.05
USUAL_PROMOTION_S = 0.15
"""Most promotions end within this time.  The agent's loop waits no longer: it has to renew."""


class PromotionUnblocker:
    """Watches one standby for queries that block its promotion."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._going: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start a task that ends the sessions that block recovery,
        until the server is a primary."""
        if self._going is None or self._going.done():
            self._going = start_reported_task(self._end_blocking_sessions())

    async def _end_blocking_sessions(self) -> None:
        # A new session would only slow down an ordinary promotion.
        await asyncio.sleep(USUAL_PROMOTION_S)
        try:
            async with local_connection(self._config) as connection:
                while (await fetch_rows(connection, queries.RECOVERS, within_s=_ACT_S))[0][0]:
                    ended = await fetch_rows(connection, queries.END_READERS, within_s=_ACT_S)
                    if ended:
                        _log.warning("ended the sessions that delayed the promotion", sessions=len(ended))
                    await asyncio.sleep(_POLL_S)
        except PostgresError as failure:
            # The server was stopped, or it refuses logins and so has no readers to end.
            _log.info("stopped checking for sessions that delay the promotion", why=str(failure))

    async def close(self) -> None:
        """Stop the task."""
        if self._going is not None:
            self._going.cancel()
            await asyncio.wait({self._going})
            self._going = None
