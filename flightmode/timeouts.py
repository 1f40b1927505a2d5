"""asyncio's timeouts, which also work while a cancelled task cleans up.

Before Python 3.11.3 they raise CancelledError there, so the code that handles TimeoutError never
runs (CPython's issue 102780).  Debian 12 has 3.11.2.
"""

import asyncio
from types import TracebackType
from typing import Self


class _Timeout(asyncio.Timeout):  # type: ignore[misc]
    async def __aenter__(self) -> Self:
        self._earlier_cancellations = _count_cancellations()
        await super().__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await super().__aexit__(kind, error, trace)
        if kind is asyncio.CancelledError and self.expired() and _count_cancellations() <= self._earlier_cancellations:
            raise TimeoutError from error


def _count_cancellations() -> int:
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def limit_time(delay_s: float | None) -> asyncio.Timeout:
    """Like `asyncio.timeout`."""
    return _Timeout(None if delay_s is None else asyncio.get_running_loop().time() + delay_s)


def limit_time_until(when_s: float | None) -> asyncio.Timeout:
    """Like `asyncio.timeout_at`."""
    return _Timeout(when_s)
