"""File writes from the agent's loop, which must keep renewing and can't wait for a disk (S10)."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from flightmode.errors import DiskSilent
from flightmode.postgres.port import AT_ONCE_S
from flightmode.postgres.system.uncancellable_thread_work import wait_despite_cancel

Work = Callable[[], Coroutine[Any, Any, None]]

_LATE: Final = "the disk has not finished"


class NonblockingWriter:
    """Serializes one server's file writes.  A late write finishes before the next one starts."""

    def __init__(self) -> None:
        self._last: asyncio.Task[None] | None = None

    async def write_with_timeout(self, what: str, work: Work, within_s: float = AT_ONCE_S) -> None:
        """Run a write for the loop, with a time limit.  Raises DiskSilent, or what `work` raises.

        After DiskSilent the write may still finish,
        unless it never started because an earlier one is late.
        """
        if self._last is not None and not self._last.done():
            raise DiskSilent(f"{_LATE} an earlier write: {what} must wait")
        self._last = writing = asyncio.create_task(work())
        try:
            await asyncio.wait({writing}, timeout=within_s)
        except asyncio.CancelledError:
            # Let it finish, so that it can't overwrite the next caller's write.
            await wait_despite_cancel(writing)
            raise
        if not writing.done():
            writing.add_done_callback(_discard_late_error)
            raise DiskSilent(f"{_LATE} a write within {within_s:g} s: {what}")
        writing.result()

    async def wait_for_pending_write(self) -> None:
        """Wait until a late write has finished.  For jobs, which have no time limit."""
        if self._last is not None:
            await asyncio.wait({self._last})


def _discard_late_error(late: asyncio.Task[None]) -> None:
    """Discard a late write's error.  The next observation shows its outcome."""
    if not late.cancelled():
        late.exception()
