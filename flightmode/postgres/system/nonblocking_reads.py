"""Reads from a file system that may hang, without blocking an observation (S10)."""

import asyncio
from collections.abc import Callable
from typing import Any, Final

from flightmode.errors import DiskSilent

WITHIN_S: Final = 0.4


class NonblockingReader:
    """Runs each read in a thread.

    A read that still hangs is not repeated, since each holds a thread.
    """

    def __init__(self) -> None:
        self._asked: dict[str, asyncio.Future[Any]] = {}

    async def read[T](self, what: str, call: Callable[[], T]) -> T:
        """Run `call` and return its result.

        Raises DiskSilent after a timeout, or what `call` raises.
        """
        # No variable holds the last read: an error's traceback would keep it, and so all failed reads before it.
        if what in self._asked and not self._asked[what].done():
            raise DiskSilent(f"the disk has not answered yet: {what}")
        asking = asyncio.ensure_future(asyncio.to_thread(call))
        self._asked[what] = asking
        await asyncio.wait({asking}, timeout=WITHIN_S)
        if not asking.done():
            asking.add_done_callback(_discard_late_result)
            raise DiskSilent(f"the disk did not answer within {WITHIN_S:g} s: {what}")
        return asking.result()


def _discard_late_result[T](asking: asyncio.Future[T]) -> None:
    """Discard a late result, because it is stale."""
    if not asking.cancelled():
        asking.exception()
