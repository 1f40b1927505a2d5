"""A thread can't be cancelled, so a cancelled task waits until its thread has ended."""

import asyncio
import threading

import pytest

from flightmode.postgres.system.uncancellable_thread_work import run_in_thread
from tests.wait import WAIT_S


async def test_who_is_cancelled_waits_until_the_thread_has_ended() -> None:
    begun, go_on, done = threading.Event(), threading.Event(), threading.Event()

    def rename() -> None:
        begun.set()
        go_on.wait(WAIT_S)
        done.set()

    job = asyncio.create_task(run_in_thread(rename))
    await asyncio.to_thread(begun.wait, 10)
    for _ in range(2):
        job.cancel()
        await asyncio.sleep(0)
        assert not job.done()
    go_on.set()
    with pytest.raises(asyncio.CancelledError):
        await job
    assert done.is_set()


async def test_what_it_returns_and_raises_is_passed_on() -> None:
    assert await run_in_thread(divmod, 7, 2) == (3, 1)
    with pytest.raises(ZeroDivisionError):
        await run_in_thread(divmod, 7, 0)
