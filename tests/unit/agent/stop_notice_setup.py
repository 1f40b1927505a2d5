"""The setup that `test_stop_notice.py` shares with other tests."""

import asyncio


async def is_waiting(task: asyncio.Task[None]) -> bool:
    for _ in range(10):
        await asyncio.sleep(0)
    return not task.done()
