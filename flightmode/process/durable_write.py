"""Writes files so that a power cut leaves the old content or the new one, and the new one once the call has returned.

Every function raises OSError.  `model/hosts/durable_shell.py` does the same for shell commands.
"""

import errno
import fcntl
import os
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO


def write_file(path: Path, content: bytes | str, mode: int = 0o600) -> None:
    """Create or replace a file."""
    with replacing(path, mode) as file:
        file.write(content.encode() if isinstance(content, str) else content)


@contextmanager
def replacing(path: Path, mode: int = 0o600) -> Iterator[IO[bytes]]:
    """Yield a hidden draft, which takes the path's place if the block raises nothing."""
    # The whole name might leave no room for the rest.
    handle, draft = tempfile.mkstemp(dir=path.parent, prefix=f".{path.name[:50]}.", suffix=".partial")
    try:
        with os.fdopen(handle, "wb") as file:
            # That is mkstemp's mode.  FAT, as on a USB stick, may refuse any change.
            if mode != 0o600:
                os.fchmod(handle, mode)
            yield file
            sync_file(file)
        os.replace(draft, path)
    except BaseException:
        Path(draft).unlink(missing_ok=True)
        raise
    sync_directory(path.parent)


def append_text(path: Path, text: str) -> None:
    """Add to a file that others write too.  A cut during the call may leave a part of the text."""
    with path.open("ab") as file:
        file.write(text.encode())
        sync_file(file)
    sync_directory(path.parent)


def rename(source: Path, target: Path) -> None:
    """Give a file its final name, after its content is on the disk.  A directory's files must be there already."""
    sync_path(source)
    source.replace(target)
    for directory in dict.fromkeys((target.parent, source.parent)):
        sync_directory(directory)


def remove_file(path: Path) -> None:
    """Remove a file, if it is there."""
    if os.path.lexists(path):
        path.unlink(missing_ok=True)
        sync_directory(path.parent)


def make_directory(path: Path, mode: int = 0o777) -> None:
    """Create a directory and its parents, where they are missing."""
    new = [each for each in (path, *path.parents) if not os.path.exists(each)]
    path.mkdir(mode, parents=True, exist_ok=True)
    for each in new:
        sync_directory(each.parent)


def sync_file(file: IO[bytes]) -> None:
    """Put an open file's content on the disk."""
    file.flush()
    _flush(file.fileno())


def sync_path(path: Path) -> None:
    """Put the content of a file that another program has written on the disk."""
    handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        _flush(handle)
    finally:
        os.close(handle)


def sync_directory(path: Path) -> None:
    """Put a directory's names on the disk.

    Like PostgreSQL, it accepts that some shared folders have no such call, and that a directory may be unreadable.
    """
    try:
        sync_path(path)
    except OSError as failure:
        if failure.errno not in (errno.EINVAL, errno.EBADF, errno.ENOTSUP, errno.EACCES):
            raise


def _flush(handle: int) -> None:
    os.fsync(handle)
    if sys.platform == "darwin":
        # There fsync leaves the data in the drive's cache.  Network file systems refuse this call.
        with suppress(OSError):
            fcntl.fcntl(handle, fcntl.F_FULLFSYNC)
