"""The one loop that tries something again and again until a deadline."""

import asyncio
import time
from collections.abc import Callable
from typing import Self


class Poll:
    """Paces the tries of an `async for` loop, which ends when `within_s` have passed since this call.

    The first try begins at once, and each other one `every_s` after the end of the one before.  No try is cut
    short.  The loop gives up only when a try has ended after the deadline, so there is at least one.  With
    `late_try=False`, no try begins after the deadline, so there may be none.
    """

    def __init__(
        self, within_s: float, every_s: float, *, late_try: bool = True, now_s: Callable[[], float] | None = None
    ) -> None:
        now_s = now_s or time.monotonic  # Looked up now, because the simulator replaces `time`.
        self._until_s, self._every_s, self._late_try, self._now_s = now_s() + within_s, every_s, late_try, now_s
        self._has_tried = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> None:
        if self._has_tried:
            if self._late_try and self._now_s() >= self._until_s:
                raise StopAsyncIteration
            await asyncio.sleep(self._every_s)
        if not self._late_try and self._now_s() >= self._until_s:
            raise StopAsyncIteration
        self._has_tried = True
