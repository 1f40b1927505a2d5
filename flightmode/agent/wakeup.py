"""Wakes the loop early: on a watch event, an exit of the postmaster, or the end of a job."""

import asyncio


class WakeupBell:
    """A wake-up signal for tasks of one event loop.  No ring is lost; several count as one."""

    def __init__(self) -> None:
        self._rung = asyncio.Event()

    def ring(self) -> None:
        self._rung.set()

    async def wait(self, timeout_s: float) -> None:
        """Wait until the bell rings, for at most `timeout_s`."""
        timer = asyncio.get_running_loop().call_later(timeout_s, self.ring)
        try:
            await self._rung.wait()
        finally:
            timer.cancel()
            self._rung.clear()
