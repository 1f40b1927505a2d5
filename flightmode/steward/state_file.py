"""A file that a steward needs while etcd does not answer, on a disk that may be full or broken."""

from pathlib import Path

import structlog

from flightmode.pki.files import make_directory, write_private

_log = structlog.get_logger("steward.keeping")


class KeptFile:
    """What can't be written is kept in memory: a full disk is a reason to call people, and none to
    be silent."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._unwritten: bytes | None = None

    def read(self) -> bytes | None:
        """None: there is none, or it can't be read."""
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
        """Whole or not at all, and only for this user's eyes."""
        try:
            make_directory(self._path.parent)
            write_private(self._path, content)
        except OSError as broken:
            _log.warning(
                "a file can't be written, and is kept in memory only",
                path=str(self._path),
                why=str(broken),
            )
            self._unwritten = content
        else:
            self._unwritten = None

    def remove(self) -> None:
        """May be repeated."""
        self._unwritten = None
        try:
            self._path.unlink(missing_ok=True)
        except OSError as broken:
            _log.warning("a file can't be removed", path=str(self._path), why=str(broken))
