"""Keeps compiled binaries and downloads in the user's cache directory.

The next run compiles nothing, and a lost host can be replaced while no package index answers.
"""

import hashlib
import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from flightmode.pki.private_files import make_private_directory, write_private

KEEP_DAYS = 60.0
"""How long an entry stays after its last use."""

_CHECKSUM = hashlib.sha256().digest_size


def cache_dir() -> Path:
    """Return `$XDG_CACHE_HOME/flightmode/wheels`, by default under ~/.cache."""
    base = os.environ.get("XDG_CACHE_HOME") or str(Path.home() / ".cache")
    return Path(base) / "flightmode" / "wheels"


def load_archive(name: str) -> bytes | None:
    """Return the archive of this name, or None if it is missing or damaged."""
    path = cache_dir() / f"{name}.tar"
    try:
        content = path.read_bytes()
    except OSError:
        return None
    with suppress(OSError):
        path.touch()
    archive, checksum = content[:-_CHECKSUM], content[-_CHECKSUM:]
    return archive if archive and checksum == hashlib.sha256(archive).digest() else None


def store_archive(name: str, archive: bytes) -> None:
    """Save an archive, unless the cache can't be written, as on a full disk.

    A checksum follows the archive, where tar(1) ignores it.
    """
    with suppress(OSError):
        make_private_directory(cache_dir())
        _remove_unused(cache_dir())
        write_private(cache_dir() / f"{name}.tar", archive + hashlib.sha256(archive).digest())


def load_or_create_archive(name: str, make: Callable[[], bytes]) -> bytes:
    """Return the archive of this name; `make` creates it if necessary.  Raises what `make` does."""
    archive = load_archive(name)
    if archive is None:
        store_archive(name, archive := make())
    return archive


def _remove_unused(directory: Path) -> None:
    before_s = time.time() - KEEP_DAYS * 86400
    for each in directory.glob("*.tar"):
        if each.stat().st_mtime < before_s:
            each.unlink(missing_ok=True)
