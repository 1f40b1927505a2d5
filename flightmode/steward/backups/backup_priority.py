"""Lets a backup to the first storage interrupt one to the second: pgBackRest can't take two at once (B9)."""

import asyncio
from collections.abc import Coroutine
from typing import Any


class BackupPriority:
    """One steward's duties share it."""

    def __init__(self) -> None:
        self._second: asyncio.Task[None] | None = None

    async def run_until_interrupted(self, backup: Coroutine[Any, Any, None]) -> bool:
        """Run a backup to the second storage, and return whether it has finished.  Raises its error."""
        task = self._second = asyncio.create_task(backup)
        try:
            await asyncio.wait({task})
        finally:
            await self.interrupt_second()
        if task.cancelled():
            return False
        task.result()
        return True

    async def interrupt_second(self) -> None:
        """Return when no backup to the second storage runs."""
        if self._second is not None and self._second.cancel():
            await asyncio.wait({self._second})
