"""Times a small flushed write, which is what each commit waits for.

The kernel's counters can't tell this, because they also count the bulk writes of a checkpoint or a
backup, which queue on the best disk.
"""

import os
import statistics
import tempfile
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flightmode.model.cluster.slow_disk import SlowDisk

EVERY_S: Final = 2.0
_SLOW_S: Final = 0.25
_KEPT: Final = 20
"""How many writes are judged together."""
_SLOW_FROM: Final = 16
"""It takes over half a minute to reach this count, so a burst of other writes is not reported."""
_FAST_AT: Final = 4
"""The gap to `_SLOW_FROM` keeps the report from coming and going."""
_WRITES_PER_FILE: Final = 30
"""A new file follows the directory if that has moved to another disk."""
_BLOCK_BYTES: Final = 4096


class DiskWriteMeter:
    """Measures the disk of one directory.  Reading `slow_disk` never waits."""

    def __init__(self, directory: Path, accepted_s: float) -> None:
        """`accepted_s` is the time for a write that the owner has accepted.  Up to twice that is not slow."""
        self._directory = directory
        self._slow_s = max(_SLOW_S, 2 * accepted_s)
        self._durations_s: deque[float] = deque(maxlen=_KEPT)
        self.slow_disk: SlowDisk | None = None

    @contextmanager
    def running(self) -> Iterator[None]:
        """Measure until the block ends.

        The thread is not one of asyncio's, because those are few, and the end of the process waits for them.
        """
        stop = threading.Event()
        threading.Thread(target=self._measure_until, args=(stop,), name="disk-write-meter", daemon=True).start()
        try:
            yield
        finally:
            stop.set()

    def record_write(self, duration_s: float, device: str | None) -> None:
        """Add the time of one write, and judge the disk again."""
        self._durations_s.append(duration_s)
        slow_writes_s = [write_s for write_s in self._durations_s if write_s > self._slow_s]
        if len(slow_writes_s) <= _FAST_AT:
            self.slow_disk = None
        elif len(slow_writes_s) >= _SLOW_FROM:
            self.slow_disk = SlowDisk(str(self._directory), device, round(statistics.median(slow_writes_s), 1))

    def _measure_until(self, stop: threading.Event) -> None:
        while not stop.wait(EVERY_S):
            try:
                self._measure_with_new_file(stop)
            except OSError:
                # The directory is being replaced, or its disk is full or dead.  Other findings report those.
                self._durations_s.clear()
                self.slow_disk = None

    def _measure_with_new_file(self, stop: threading.Event) -> None:
        """The file has no name, so no backup or copy meets it, and a crash leaves nothing behind."""
        with tempfile.TemporaryFile(dir=self._directory, buffering=0) as file:
            device = _find_device(os.fstat(file.fileno()).st_dev)
            # The first write also waits for the file system's journal.  WAL is written over existing blocks.
            _time_write(file.fileno())
            for _ in range(_WRITES_PER_FILE):
                if stop.wait(EVERY_S):
                    return
                self.record_write(_time_write(file.fileno()), device)


def _time_write(descriptor: int) -> float:
    """The bytes are random, because a file system that compresses would not write zeros."""
    block = os.urandom(_BLOCK_BYTES)
    began_s = time.monotonic()
    os.pwrite(descriptor, block, 0)
    os.fdatasync(descriptor)
    return time.monotonic() - began_s


def _find_device(number: int) -> str | None:
    link = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")
    return f"/dev/{link.resolve().name}" if link.exists() else None
