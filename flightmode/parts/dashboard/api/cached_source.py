"""Keeps a slow source's last answer, so that many open pages cost as much as one."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from flightmode.errors import FlightmodeError

_GRACE_S: Final = 5.0
"""How long an answer that is due for renewal may stand in for the next."""
WAIT_S: Final = 0.8


class CachedSource[T]:
    """Asks at most once at a time.  A source that hangs does not hold up the rest of the page."""

    def __init__(self, ask: Callable[[], Awaitable[T]], now_s: Callable[[], float], every_s: float) -> None:
        self._ask, self._now_s, self._every_s = ask, now_s, every_s
        self._answer: T | None = None
        self._answered_s = -1e18
        self._asking: asyncio.Task[None] | None = None

    async def get(self) -> T | None:
        """Return the answer, or None if the source has failed or has been silent for too long."""
        if self._now_s() - self._answered_s >= self._every_s:
            if self._asking is None or self._asking.done():
                self._asking = asyncio.create_task(self._refresh())
            done, _ = await asyncio.wait({self._asking}, timeout=WAIT_S)
            for each in done:
                each.result()
        is_recent = self._now_s() - self._answered_s < self._every_s + _GRACE_S
        return self._answer if is_recent else None

    async def _refresh(self) -> None:
        try:
            self._answer = await self._ask()
        except FlightmodeError:
            self._answer = None
        self._answered_s = self._now_s()
