"""Lets callers that ask at the same moment share one read."""

import asyncio
from collections.abc import Awaitable, Callable


class SharedRead[T]:
    """Nobody joins a read that has begun.  So a linearizable read is linearizable for each caller."""

    def __init__(self, read: Callable[[], Awaitable[T]], gather_s: float = 0.0) -> None:
        """`gather_s` is how long the first caller waits for others."""
        self._read, self._gather_s = read, gather_s
        self._next: asyncio.Task[T] | None = None

    async def read(self) -> T:
        """Return the result of a read that begins after this call, or raise its error."""
        if self._next is None:
            self._next = asyncio.create_task(self._gather_and_read())
            # If all callers are cancelled, asyncio would log the error as one that nobody has handled.
            self._next.add_done_callback(lambda task: task.cancelled() or task.exception())
        return await asyncio.shield(self._next)

    async def _gather_and_read(self) -> T:
        await asyncio.sleep(self._gather_s)
        self._next = None
        return await self._read()
