"""Exchanges the data directory for a restored one, and never under a running server.

The restore first gives its directory a name that ends with `.next`, while the server still runs.
Every start of the server renames such a directory.  Both renames and the exchange are atomic.  So
either the exchange comes before the next start, or it fails.  Neither side waits for the other.
"""

import ctypes
import errno
import os
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Final

from flightmode.path_exists import path_exists
from flightmode.postgres.system import durable_file_operations

_HERE: Final = -100
_EXCHANGE: Final = 2
"""AT_FDCWD and RENAME_EXCHANGE of renameat2(2)."""


class DataDirExchange:
    """One exchange of `data_dir` for `restored`."""

    def __init__(self, data_dir: Path, restored: Path) -> None:
        self._data_dir, self._restored = data_dir, restored
        self._kept = durable_file_operations.set_aside_path(data_dir)
        self._next = self._kept.with_name(f"{self._kept.name}{durable_file_operations.NEXT}")
        self._inode = restored.stat().st_ino

    def prepare(self) -> Path:
        """Put the restored directory beside the data directory, and return its path.  Call it while the server runs."""
        self._restored.rename(self._next)
        durable_file_operations.sync_directory(self._restored.parent)
        return self._next

    def swap_directories(self) -> Path | None:
        """Return the old data's new path.  None: the server was started since `prepare`.

        An interruption always leaves one complete data directory in place, provided that the file
        system can exchange two names atomically (ZFS before 2.2 can't).
        """
        try:
            if not swap_atomically(self._data_dir, self._next):
                self._swap_by_renames()
        except FileNotFoundError:
            return None
        durable_file_operations.cancel_data_dir_swap(self._data_dir)
        durable_file_operations.sync_directory(self._data_dir.parent)
        return self._kept

    def _swap_by_renames(self) -> None:
        """The first step fails after a start.  Once it is done, there is nothing to start."""
        old = self._data_dir.rename(self._next / "previous")
        old = old.rename(self._next.with_suffix(".previous"))
        self._next.rename(self._data_dir)
        old.rename(self._kept)

    def close(self) -> None:
        """Move the restored directory back, unless it has become the data directory."""
        durable_file_operations.cancel_data_dir_swap(self._data_dir)
        with suppress(FileNotFoundError):
            # Without a data directory, the old data may lie inside the restored one.
            if self._kept.stat().st_ino == self._inode and path_exists(self._data_dir):
                self._kept.rename(self._restored)


def can_swap_atomically(directory: Path) -> bool:
    """Whether the file system of `directory` can exchange two paths atomically."""
    with tempfile.TemporaryDirectory(prefix=".exchange.", dir=directory) as room:
        one, other = Path(room, "one"), Path(room, "other")
        one.mkdir()
        other.mkdir()
        return swap_atomically(one, other)


def swap_atomically(one: Path, other: Path) -> bool:
    """Exchange two paths atomically.  Return False if the file system can't."""
    rename = ctypes.CDLL(None, use_errno=True).renameat2
    if rename(_HERE, os.fsencode(one), _HERE, os.fsencode(other), _EXCHANGE) == 0:
        return True
    number = ctypes.get_errno()
    if number in (errno.EINVAL, errno.ENOSYS):
        return False
    raise OSError(number, os.strerror(number), str(one))
