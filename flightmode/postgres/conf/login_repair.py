"""Fixes the settings of a server that refuses every login, through its files and a signal."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

import structlog

from flightmode.errors import FlightmodeError
from flightmode.process.background_tasks import start_reported_task

_log = structlog.get_logger("postgres.mending")

EVERY_S: Final = 2.0


class LoginRepair:
    """Runs the repair in the background, so that the observation that starts it doesn't wait."""

    def __init__(self, mend: Callable[[], Awaitable[None]]) -> None:
        self._mend = mend
        self._begun_s = -EVERY_S
        self._running: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start a repair, unless one is running or has just run."""
        now_s = time.monotonic()
        busy = self._running is not None and not self._running.done()
        if not busy and now_s - self._begun_s >= EVERY_S:
            self._begun_s = now_s
            self._running = start_reported_task(self._run_repair())

    async def _run_repair(self) -> None:
        try:
            await self._mend()
        except (FlightmodeError, OSError) as failure:
            _log.warning("could not update PostgreSQL's settings", why=str(failure))

    async def close(self) -> None:
        """Cancel a running repair, and wait for it to end."""
        if self._running is not None:
            self._running.cancel()
            await asyncio.gather(self._running, return_exceptions=True)
