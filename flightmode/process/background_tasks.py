"""Starts the tasks that nobody awaits, so that none of them ends unseen.

asyncio reports a task's exception only when the task is collected, and never once it was cancelled.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, Final

_AGAIN_S: Final = 1.0


async def restart_on_failure(work: Callable[[], Awaitable[None]]) -> None:
    """Run `work` until it returns or is cancelled.  Report any exception, and restart it."""
    while True:
        try:
            return await work()
        except Exception as broken:
            _report_failure("a background task failed: restarting it", broken)
        await asyncio.sleep(_AGAIN_S)


def start_lasting_task(work: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
    """Start work that must go on until the caller cancels it."""
    return asyncio.create_task(restart_on_failure(work))


def start_reported_task(work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    """Start work that the caller repeats or replaces by itself.  An exception is reported at once."""
    task = asyncio.create_task(work)
    task.add_done_callback(_report_if_failed)
    return task


def _report_if_failed(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (broken := task.exception()) is not None:
        _report_failure("a background task failed", broken)


def _report_failure(message: str, broken: BaseException) -> None:
    asyncio.get_running_loop().call_exception_handler({"message": message, "exception": broken})
