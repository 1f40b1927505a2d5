"""A proxy that is stopped during its first look at the application does stop."""

import asyncio
from unittest.mock import Mock

import pytest

from flightmode.daemon.proxy_process.app_worker_monitor import LocalWorkers


async def test_a_stop_in_the_moment_in_which_the_first_look_ends_is_not_lost(monkeypatch: pytest.MonkeyPatch) -> None:
    async def look() -> None:
        asyncio.get_running_loop().call_soon(starting.cancel)

    async def start() -> None:
        await workers.inspect_app_at_start()
        await asyncio.sleep(0)

    workers = LocalWorkers(Mock(), Mock(), Mock())
    monkeypatch.setattr(workers, "inspect_app", look)
    starting = asyncio.create_task(start())
    await asyncio.wait([starting])
    assert starting.cancelled()
