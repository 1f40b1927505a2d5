"""The setup that `test_upgrade.py` shares with other tests."""

import asyncio
import time
from collections.abc import Callable

from tests.hosts.machines import Told, acknowledged, told, writing

PAUSE_S = 5.0
"""The longest pause of writes.  A switchover takes about a second on an idle machine."""


async def under_load(conninfo: str, what: str, change: Callable[[], None]) -> Told:
    """Make the change while clients write.  Returns their errors and the ledger's verdict."""
    async with writing(conninfo) as application:
        await acknowledged(application, 50)
        began_s = time.monotonic()
        # The clients run in this event loop, so nothing may block it.
        await asyncio.to_thread(change)
        took_s = time.monotonic() - began_s
        await acknowledged(application, 50)
        found = await told(application)
    print(f"{what}: {found}; it took {took_s:.0f} s")
    return found
