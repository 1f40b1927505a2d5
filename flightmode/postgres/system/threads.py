"""File writes run in threads, and a thread can't be cancelled.

So whoever is cancelled meanwhile waits for its end: a copy that counts as given up must not be put
in its place later, beside the next job.
"""

import asyncio
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

P = ParamSpec("P")
T = TypeVar("T")


async def in_thread(call: Callable[P, T], /, *values: P.args, **named: P.kwargs) -> T:
    """As `asyncio.to_thread`; when it ends, also by being cancelled, the thread has ended."""
    working = asyncio.ensure_future(asyncio.to_thread(call, *values, **named))
    await until_over(working)
    return working.result()


async def until_over(work: "asyncio.Future[Any]") -> None:
    """Wait for it, however often this is cancelled; that is raised afterwards."""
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
