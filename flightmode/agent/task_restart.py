"""Keeps a failing background task from ending the loop, which renews the primary's permission."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

_AGAIN_S: Final = 1.0


async def restart_on_failure(work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` until it returns or is cancelled.  Report any exception, and restart it."""
    while True:
        try:
            return await work()
        except Exception as broken:
            told = {"message": "a background task failed: restarting it"}
            asyncio.get_running_loop().call_exception_handler({**told, "exception": broken})
        await asyncio.sleep(_AGAIN_S)
