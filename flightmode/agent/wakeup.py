"""Wakes the loop early: on a watch event, an exit of the postmaster, or the end of a job."""

import asyncio


class Wakeup:
    """A wake-up signal for tasks of one event loop.  No `set` is lost; several count as one."""

    def __init__(self) -> None:
        self._event = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    async def wait(self, timeout_s: float) -> None:
        """Wait until it is set, for at most `timeout_s`."""
        timer = asyncio.get_running_loop().call_later(timeout_s, self.set)
        try:
            await self._event.wait()
        finally:
            timer.cancel()
            self._event.clear()
