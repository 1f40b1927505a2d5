"""Makes temporary directories for servers, in memory where there is room.

On a shared disk, one server's burst of writes delays every other server's `fsync`.
"""

import shutil
import tempfile
from pathlib import Path

_MEMORY = Path("/dev/shm")
_NEEDED_BYTES = 2 * 2**30


def in_memory() -> Path | None:
    """Return the directory whose files are in memory, or None if it has too little room."""
    has_room = _MEMORY.is_dir() and shutil.disk_usage(_MEMORY).free >= _NEEDED_BYTES
    return _MEMORY if has_room else None


def scratch_dir(prefix: str) -> Path:
    """Return a new directory with a short path, so that Unix sockets fit into it."""
    return Path(tempfile.mkdtemp(prefix=prefix, dir=in_memory() or "/tmp"))
