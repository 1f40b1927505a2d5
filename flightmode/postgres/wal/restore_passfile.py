"""Brings back the peers' password file, which systemd deletes whenever an agent ends (S15)."""

import math
from collections.abc import Awaitable, Callable
from pathlib import Path
from time import monotonic
from typing import Final

import structlog

from flightmode.errors import PostgresError
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.postgres.system.nonblocking_reads import NonblockingReader

_log = structlog.get_logger("postgres.passfile")

_FIRST_SAMPLE_S: Final = 5.0
"""How long a recovering server waits for the file.  It may need its primary to become consistent."""
_CHECK_EVERY_S: Final = 1.0
_DOWN: Final = (PostgresRunState.ABSENT, PostgresRunState.STOPPED, PostgresRunState.DYING)


class PassfileRestorer:
    """Keeps checking, because a stand-in begins before the agent that it relieves has ended."""

    def __init__(self, path: Path, disk: NonblockingReader, write: Callable[[], Awaitable[None]]) -> None:
        self._path, self._disk, self._write = path, disk, write
        self._first_look_s = math.inf
        self._checked_s = -math.inf
        self._has_warned = False
        self.has_written = False
        self.may_write = False
        """A look has allowed the file.  Until then, only a start, a copy or a rewind writes it."""
        self.is_recovering = False
        """The server has never answered, and has last said that it is starting.  A timeout does not show that."""

    async def restore_if_due(self, seen: PostgresView, *, has_sampled: bool) -> None:
        """Call this after each look.  A start or a job writes the file for a server that is down."""
        if seen.run in _DOWN:
            return
        now_s = monotonic()
        self._first_look_s = min(self._first_look_s, now_s)
        is_starting = seen.run is PostgresRunState.STARTING and self.is_recovering
        needs_primary = is_starting and now_s - self._first_look_s >= _FIRST_SAMPLE_S
        # Marked data gets no sample.  Once it is detached, only queries use the file.
        is_held = seen.run is PostgresRunState.STANDBY and seen.ahead_until is not None and seen.following is None
        may_connect = has_sampled or seen.run is PostgresRunState.PRIMARY or needs_primary or is_held
        self.may_write |= may_connect
        if may_connect and now_s - self._checked_s >= _CHECK_EVERY_S:
            self._checked_s = now_s
            await self._write_if_missing()

    async def _write_if_missing(self) -> None:
        """After a failure, the next check tries again."""
        try:
            if not self.has_written or not await self._disk.read("its password file", self._path.exists):
                await self._write()
                self.has_written, self._has_warned = True, False
        except (PostgresError, OSError) as failure:
            if not self._has_warned:
                _log.warning("could not restore the password file", why=str(failure))
            self._has_warned = True
