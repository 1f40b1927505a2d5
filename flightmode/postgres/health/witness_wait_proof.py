"""Proves that commits wait for the witness, so that `status` may say so (S13).

After empty names, commits wait only once the checkpointer has read the new ones (decision 4).
No decision rests on this proof.  So its checkpoint runs beside the jobs, and holds none of them up.
"""

import asyncio
import time
from typing import Final

import structlog
from psycopg import sql

from flightmode.errors import PostgresError
from flightmode.model.postgres.postgres_state import NOT_OURS, PostgresRunState, PostgresView
from flightmode.postgres.settings import PostgresConfig, render_sync_names
from flightmode.postgres.sql import queries
from flightmode.postgres.sql.connection import fetch_rows, local_connection
from flightmode.process.background_tasks import start_reported_task

_log = structlog.get_logger("postgres.witness")

DELAY_S: Final = 5.0
"""The time before each attempt.  A new primary's returning clients get the disk first."""
_ANSWER_S: Final = 5.0
_SHOW_NAMES: Final = queries.SHOW.format(sql.Identifier("synchronous_standby_names"))


class WitnessWaitProof:
    """Knows whether the checkpointer has read names that are not empty."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._started: str | None = None
        """The start time of the postmaster for which it is proven."""
        self._due_s: float | None = None
        self._task: asyncio.Task[None] | None = None

    def accept(self, started: str) -> None:
        """Take over a standby's proof.  It holds until the names are empty."""
        self._started = started

    def void(self) -> None:
        """Forget the proof, also one that is under way."""
        self._started = self._due_s = None
        if self._task is not None:
            self._task.cancel()

    def follow_server(self, seen: PostgresView, started: str) -> bool:
        """Return whether commits are proven to wait.  Start a proof if the witness is named without one."""
        names = seen.sync_names
        if seen.run is not PostgresRunState.PRIMARY or names in ((), NOT_OURS):
            self.void()
            return False
        if self._started == started:
            return True
        is_running = self._task is not None and not self._task.done()
        if is_running or any(peer.name in names for peer in self._config.peers):
            self._due_s = None
        elif self._due_s is None:
            self._due_s = time.monotonic() + DELAY_S
        elif time.monotonic() >= self._due_s:
            self._due_s, self._task = None, start_reported_task(self._prove_wait(names, started))
        return False

    async def _prove_wait(self, names: tuple[str, ...], started: str) -> None:
        try:
            async with local_connection(self._config) as connection:
                if await fetch_rows(connection, _SHOW_NAMES, within_s=_ANSWER_S) == [(render_sync_names(names),)]:
                    await fetch_rows(connection, queries.CHECKPOINT, within_s=None)
                    self._started = started
        except PostgresError as failure:
            _log.info("could not prove that commits wait for the witness", why=str(failure))

    async def close(self) -> None:
        """Cancel a running proof, and wait for it to end."""
        self.void()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)
