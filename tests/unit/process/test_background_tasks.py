"""A background task that fails is reported and restarted."""

import asyncio
from typing import Any

import pytest

from flightmode.process.background_tasks import restart_on_failure, start_reported_task
from tests.wait import WAIT_S


@pytest.mark.slow
async def test_work_that_breaks_is_reported_and_begins_again() -> None:
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))
    lives = 0

    async def work() -> None:
        nonlocal lives
        lives += 1
        if lives == 1:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(broken())

    async def broken() -> None:
        b"caf\xe9".decode()

    async with asyncio.timeout(WAIT_S):
        await restart_on_failure(work)
    assert lives == 2
    (context,) = told
    assert context["exception"].subgroup(UnicodeDecodeError) is not None


async def test_it_ends_when_the_agent_ends() -> None:
    running = asyncio.Event()

    async def work() -> None:
        running.set()
        await asyncio.Event().wait()

    task = asyncio.create_task(restart_on_failure(work))
    await running.wait()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def test_a_failure_is_reported_although_the_task_is_still_held() -> None:
    told: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: told.append(context))

    async def work() -> None:
        raise KeyError

    tasks = [start_reported_task(work()), start_reported_task(asyncio.sleep(WAIT_S))]
    tasks[1].cancel()
    await asyncio.wait(tasks)
    assert [type(each["exception"]) for each in told] == [KeyError]
