"""How long something took, on a machine that has other work too.

A promise about time is about a machine that has time for it.  Other tests run beside this one.
"""

import time
from pathlib import Path

PRESSURE = Path("/proc/pressure")


class Stopwatch:
    """Runs since it was made."""

    def __init__(self) -> None:
        self._began_s, self._stalled_before_s = time.monotonic(), stalled_s()

    @property
    def elapsed_s(self) -> float:
        return time.monotonic() - self._began_s

    @property
    def stalled_s(self) -> float:
        """How much of that time a process had to wait for a CPU or a disk."""
        return stalled_s() - self._stalled_before_s

    @property
    def ours_s(self) -> float:
        return self.elapsed_s - self.stalled_s


def stalled_s() -> float:
    """How long some process of this machine had to wait for a processor or a disk, since its start.

    Where Linux does not count it, all of the time: nobody can tell which seconds were ours.
    """
    if not PRESSURE.exists():
        return time.monotonic()
    some = ((PRESSURE / what).read_text().splitlines()[0] for what in ("cpu", "io"))
    return sum(int(line.partition("total=")[2]) for line in some) / 1e6
