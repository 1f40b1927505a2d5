"""A local file for state that the steward needs while etcd doesn't answer."""

from pathlib import Path

import structlog

from flightmode.pki.private_files import make_private_directory, write_private

_log = structlog.get_logger("steward.keeping")


class LocalStateFile:
    """A file that falls back to memory if it can't be written.

    A full disk must not silence alerts.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._unwritten: bytes | None = None

    def read(self) -> bytes | None:
        """Return the content, or None if the file is missing or unreadable."""
        if self._unwritten is not None:
            return self._unwritten
        try:
            return self._path.read_bytes()
        except FileNotFoundError:
            return None
        except OSError as broken:
            _log.warning("a file can't be read", path=str(self._path), why=str(broken))
            return None

    def write(self, content: bytes) -> None:
        """Write the file atomically, with mode 0600."""
        try:
            make_private_directory(self._path.parent)
            write_private(self._path, content)
        except OSError as broken:
            _log.warning("a file can't be written, and is kept in memory only", path=str(self._path), why=str(broken))
            self._unwritten = content
        else:
            self._unwritten = None

    def remove(self) -> None:
        """Delete the file.  May be repeated."""
        self._unwritten = None
        try:
            self._path.unlink(missing_ok=True)
        except OSError as broken:
            _log.warning("a file can't be removed", path=str(self._path), why=str(broken))
