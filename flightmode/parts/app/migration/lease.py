"""The time in which a migration may commit, although another machine would repeat it if this one were lost.

Each renewal of the deploy's lock extends the lease.  PostgreSQL's clock measures it, because the clocks of a paused
machine may stand still.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final

from flightmode.parts.app.migration.events import ABANDONED, GuardSettings, MigrationStopped

_LEASE_S: Final = 25.0
"""Shorter than a conductor needs to give this machine up, and to repeat the migration on another."""
_POLL_S: Final = 0.5


class GuardLease:
    """The lease that all sessions of a migration share.  Its times are by the server's clock."""

    def __init__(self, settings: GuardSettings, read_server_clock: Callable[[], Awaitable[float]]) -> None:
        self.is_needed = settings.is_repeat
        """Whether the deploy may have noted that the migration must be repeated after a loss of this machine."""
        self.expires_s: float | None = None
        self._lock_file = Path(settings.lock_file)
        self._read_server_clock = read_server_clock
        self._lock_time_ns: int | None = None
        self._checked_s = 0.0
        self._has_expired = False

    async def require(self) -> None:
        """Raise MigrationStopped if the lease is needed, and has ever expired."""
        if not self.is_needed:
            return
        now_s = await self._read_server_clock()
        lock_time_ns = self._read_lock_time_ns()
        if self.expires_s is None:
            self.expires_s = now_s + _LEASE_S
        elif lock_time_ns not in (self._lock_time_ns, None):
            # The renewal may have come right after the previous check, and before a pause.
            self.expires_s = self._checked_s + _LEASE_S
        self._lock_time_ns = lock_time_ns
        self._checked_s = now_s
        self._has_expired |= now_s >= self.expires_s
        if self._has_expired:
            raise MigrationStopped(ABANDONED, "Check `flightmode status`, and deploy again.")

    async def wait_until_expired(self) -> MigrationStopped:
        """Follow the renewals, and return why the migration must stop."""
        try:
            while True:
                await asyncio.sleep(_POLL_S)
                await self.require()
        except MigrationStopped as stop:
            return stop

    def _read_lock_time_ns(self) -> int | None:
        """None: the deploy has given up its lock."""
        try:
            return self._lock_file.stat().st_mtime_ns
        except FileNotFoundError:
            return None
