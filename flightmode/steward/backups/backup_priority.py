"""Lets a backup to the first storage interrupt one to the second: pgBackRest can't take two at once (B9)."""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

_FAILURES: Final = 2


class BackupPriority:
    """One steward's duties share it."""

    def __init__(self) -> None:
        self._second: asyncio.Task[None] | None = None
        self._first_runs = asyncio.Lock()
        self.first_failures = 0
        """How many planned backups to the first storage have failed since its last complete one."""

    @property
    def does_first_keep_failing(self) -> bool:
        return self.first_failures >= _FAILURES

    @property
    def is_second_standing_in(self) -> bool:
        """Whether the first storage's retries must wait.  They would let no backup to the second finish."""
        return self.does_first_keep_failing and self._second is not None and not self._second.done()

    async def run_first(self, backup: Coroutine[Any, Any, None]) -> None:
        """Run a backup to the first storage.  Raises its error."""
        async with self._first_runs:
            await backup
            self.first_failures = 0

    async def wait_for_retry(self) -> bool:
        """Wait for a running retry in the first storage, and return whether that has made a backup."""
        if not self.does_first_keep_failing:
            return False
        async with self._first_runs:
            return not self.does_first_keep_failing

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
