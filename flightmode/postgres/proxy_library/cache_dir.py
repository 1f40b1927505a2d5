"""Opens the directory in which one user keeps headers and private copies of PostgreSQL."""

import fcntl
import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from flightmode.postgres.proxy_library.failure import LibraryBuildFailed

ROOTS_CACHE: Final = Path("/var/cache/flightmode-proxy-library")


def default_cache_dir() -> Path:
    """Return this user's directory.  It is in no home, which the server's user may be unable to enter."""
    return ROOTS_CACHE if os.geteuid() == 0 else Path(f"/var/tmp/{ROOTS_CACHE.name}-{os.geteuid()}")


@contextmanager
def lock_cache_dir(cache: Path) -> Iterator[None]:
    """Make the directory, and wait until no other process works in it.

    Raises LibraryBuildFailed if another user could have put programs there.
    """
    cache.mkdir(mode=0o755, exist_ok=True)
    found = cache.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o022:
        raise LibraryBuildFailed(f"another user can change {cache}", hint=f"sudo rm -r {cache}")
    cache.chmod(0o755)
    lock = os.open(cache / "lock", os.O_CREAT | os.O_RDWR, 0o600)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
    finally:
        os.close(lock)
