"""Ends the steward's duties when its node's data gets another major version.

They hold the old version's programs, and what they know of the old backups.
"""

import asyncio
from collections.abc import Coroutine
from pathlib import Path
from typing import Any, Final

import structlog

_log = structlog.get_logger("steward")

EVERY_S: Final = 1.0


def read_data_major(data_dir: Path) -> int | None:
    """Return the major version of the data, or None if there are none or they can't be read."""
    try:
        return int((data_dir / "PG_VERSION").read_text())
    except OSError, ValueError:
        return None


async def run_until_upgraded(data_dir: Path, major: int, work: Coroutine[Any, Any, None]) -> None:
    """Run `work`, and cancel it once the data is of another version than `major`."""
    working = asyncio.create_task(work)
    watching = asyncio.create_task(_wait_for_version_change(data_dir, major))
    try:
        done, _ = await asyncio.wait({working, watching}, return_when=asyncio.FIRST_COMPLETED)
        for each in done:
            each.result()
    finally:
        working.cancel()
        watching.cancel()
        await asyncio.wait({working, watching})


async def _wait_for_version_change(data_dir: Path, major: int) -> None:
    while True:
        await asyncio.sleep(EVERY_S)
        if (now := await asyncio.to_thread(read_data_major, data_dir)) not in (None, major):
            _log.info("the data has another major version: restarting the duties", major=now)
            return
