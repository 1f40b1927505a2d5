"""The clocks that a node uses."""

import time
from typing import Protocol


class Clock(Protocol):
    """A monotonic clock and a wall clock.  Wall time may jump, so deadlines can't use it."""

    def now_s(self) -> float:
        """Return CLOCK_BOOTTIME, which never jumps and keeps counting during a suspend."""

    def wall_s(self) -> float:
        """Unix time."""


class SystemClock:
    """The machine's clocks."""

    def now_s(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    def wall_s(self) -> float:
        return time.time()
