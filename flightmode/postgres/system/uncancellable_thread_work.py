"""Runs file work in a thread, and waits for the thread even when the task is cancelled.

A thread can't be cancelled.  Without the wait, an abandoned clone could be renamed into place while
the next job is running.
"""

import asyncio
from collections.abc import Callable
from typing import Any


async def run_in_thread[**P, T](call: Callable[P, T], /, *values: P.args, **named: P.kwargs) -> T:
    """Like `asyncio.to_thread`, but a cancelled call returns only after the thread has ended."""
    working = asyncio.ensure_future(asyncio.to_thread(call, *values, **named))
    await wait_despite_cancel(working)
    return working.result()


async def wait_despite_cancel(work: asyncio.Future[Any]) -> None:
    """Wait until `work` is done.  A cancellation meanwhile is raised afterwards."""
    cancelled: asyncio.CancelledError | None = None
    while not work.done():
        try:
            await asyncio.wait({work})
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        if not work.cancelled():
            work.exception()
        raise cancelled
