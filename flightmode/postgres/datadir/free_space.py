"""Measures the free space on the data disk, and limits the WAL that slots may retain."""

import re
import shutil
import time
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

from flightmode.errors import DataUnreadable
from flightmode.postgres import settings
from flightmode.postgres.datadir.disk_reserve import read_write_stop
from flightmode.postgres.system import durable_file_operations
from flightmode.postgres.system.nonblocking_reads import NonblockingReader

_WRITTEN: Final = re.compile(r"^max_slot_wal_keep_size = '?(\d+)MB", re.MULTILINE)
_WORTH_A_RELOAD: Final = 1.5
_EVERY_S: Final = 5.0


@dataclass(frozen=True, slots=True)
class DataDiskSpace:
    """The free fraction of the disk, and the replaced data directories that could be deleted."""

    read_s: float
    free: float = 1.0
    replaced: tuple[str, ...] = ()


def measure_free_space(config: settings.PostgresConfig, now_s: float) -> DataDiskSpace:
    """Measure the disk.  A released reserve is not free, because clients can't use it.  Raises OSError."""
    usage = shutil.disk_usage(config.data_dir.parent)
    free = usage.free / usage.total if read_write_stop(config) is None else 0.0
    return DataDiskSpace(now_s, free, durable_file_operations.list_replaced_data_dirs(config.data_dir))


class FreeSpaceCache:
    """Caches the disk's free space.  If the file system hangs, the last value stays."""

    def __init__(self, config: settings.PostgresConfig, disk: NonblockingReader) -> None:
        self._config = config
        self._disk = disk
        self._seen = DataDiskSpace(-1e9)

    async def read(self) -> DataDiskSpace:
        """Return the cached value, and refresh it every few seconds."""
        now_s = time.monotonic()
        if now_s - self._seen.read_s >= _EVERY_S:
            try:
                self._seen = await self._disk.read("its room", partial(measure_free_space, self._config, now_s))
            except DataUnreadable, OSError:
                self._seen = replace(self._seen, read_s=now_s)
        return self._seen


def slot_wal_limit_mb(data_dir: Path) -> int:
    """Return how much WAL the slots may retain on this disk now.  Raises OSError."""
    usage = shutil.disk_usage(data_dir)
    return settings.slot_keep_mb(usage.total, usage.free + _pg_wal_bytes(data_dir))


def _pg_wal_bytes(data_dir: Path) -> int:
    """Return the size of pg_wal, which counts as space that is available for WAL."""
    segments = [each for each in (data_dir / "pg_wal").glob("*") if len(each.name) == 24]
    return len(segments) * segments[0].stat().st_size if segments else 0


def is_wal_limit_outdated(data_dir: Path) -> bool:
    """Whether the written limit is far from the one that the free space allows now.

    If it is too high, a lost standby could fill the disk.  It may be too low if it was set while a
    large query had temporary files.  Then a consumer that is away for an hour would lose its slot
    although the disk has room.
    """
    found = _WRITTEN.search((data_dir / settings.CONF).read_text(errors="replace"))
    if found is None:
        return False
    written_mb, now_mb = int(found[1]), slot_wal_limit_mb(data_dir)
    return max(written_mb, now_mb) > _WORTH_A_RELOAD * min(written_mb, now_mb)
