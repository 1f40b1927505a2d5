"""Directories in memory, with the part of `pathlib.Path` that the backup code uses."""

import errno
from pathlib import Path
from typing import cast


class _MemoryPath:
    """A directory without subdirectories, or a file in it."""

    __slots__ = ("_files", "name")

    def __init__(self, files: dict[str, bytes], name: str = "") -> None:
        self._files, self.name = files, name

    def __truediv__(self, name: str) -> _MemoryPath:
        return _MemoryPath(self._files, name)

    @property
    def parent(self) -> _MemoryPath:
        return _MemoryPath(self._files)

    def mkdir(self, **_: bool) -> None:
        """The directory always exists."""

    def stat(self) -> None:
        if self.name not in self._files:
            raise FileNotFoundError(errno.ENOENT, self.name)

    def read_bytes(self) -> bytes:
        try:
            return self._files[self.name]
        except KeyError:
            raise FileNotFoundError(self.name) from None

    def write_bytes(self, content: bytes) -> None:
        self._files[self.name] = content

    def unlink(self, missing_ok: bool = False) -> None:
        if self._files.pop(self.name, None) is None and not missing_ok:
            raise FileNotFoundError(self.name)


def directory(files: dict[str, bytes]) -> Path:
    """Return a path whose files are the entries of `files`."""
    return cast(Path, _MemoryPath(files))
