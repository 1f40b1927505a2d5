"""Lets a command clean up when it is killed, or when its terminal is closed."""

import asyncio
import os
import signal
from collections.abc import Coroutine
from typing import Any, Final

_BY_SIGNAL: Final = 128
"""A shell reports a program that a signal has ended with this plus the signal's number."""


def run_cancellable[T](work: Coroutine[Any, Any, T]) -> T:
    """Like `asyncio.run`, but SIGTERM and SIGHUP cancel `work`, as Ctrl-C does.

    When `work` has cleaned up, the command exits with 143 or 129.  More signals don't interrupt the
    clean-up.  Under `nohup`, SIGHUP stays ignored.
    """
    received = list[int]()

    def cancel(task: asyncio.Task[Any], number: int) -> None:
        received.append(number)
        if number == signal.SIGHUP:
            _discard_output()
        if not task.cancelling():
            task.cancel()

    async def guarded() -> T:
        task, loop = asyncio.current_task(), asyncio.get_running_loop()
        assert task is not None
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is not signal.SIG_IGN:
                loop.add_signal_handler(number, cancel, task, number)
        return await work

    try:
        return asyncio.run(guarded())
    except asyncio.CancelledError:
        if not received:
            raise
        raise SystemExit(_BY_SIGNAL + received[0]) from None


def _discard_output() -> None:
    """Writing to a closed terminal fails, and that error would end the clean-up."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    for stream in (1, 2):
        os.dup2(nowhere, stream)
    os.close(nowhere)
