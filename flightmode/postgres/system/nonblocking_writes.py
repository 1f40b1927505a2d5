"""File writes from the agent's loop, which must keep renewing and can't wait for a disk (S10)."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any, Final

from flightmode.errors import DiskSilent
from flightmode.postgres.port import AT_ONCE_S
from flightmode.postgres.system.threads import until_over

Work = Callable[[], Coroutine[Any, Any, None]]

_LATE: Final = "the disk has not finished"


class Writing:
    """Of one server.  What comes late comes before whatever is written next."""

    def __init__(self) -> None:
        self._last: asyncio.Task[None] | None = None

    async def at_once(self, what: str, work: Work, within_s: float = AT_ONCE_S) -> None:
        """For the loop.  Raises DiskSilent, and what `work` does.

        DiskSilent: it was begun and may yet be done; or, behind another one that is late, it was
        not begun.
        """
        if self._last is not None and not self._last.done():
            raise DiskSilent(f"{_LATE} an earlier write: {what} must wait")
        self._last = writing = asyncio.create_task(work())
        try:
            await asyncio.wait({writing}, timeout=within_s)
        except asyncio.CancelledError:
            # Whoever comes next must not find it written over his own.
            await until_over(writing)
            raise
        if not writing.done():
            writing.add_done_callback(_forget)
            raise DiskSilent(f"{_LATE} a write within {within_s:g} s: {what}")
        writing.result()

    async def over(self) -> None:
        """For a job, which has the time: until nothing is late any more."""
        if self._last is not None:
            await asyncio.wait({self._last})


def _forget(late: "asyncio.Task[None]") -> None:
    """The next look tells what became of it."""
    if not late.cancelled():
        late.exception()
