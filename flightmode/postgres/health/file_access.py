"""Finds the files of a data directory that PostgreSQL's user can't read or write.

The server never opens such a stray file, so nothing else shows it.  But pg_basebackup and pgBackRest read every
file of the primary, and pg_rewind also overwrites those of its target.  Each of them fails at the first such file.

A `lost+found` at the top of a tablespace counts too, because pg_rewind enters it.  Access control lists are not read.
"""

import os
import stat
import time
from collections import deque
from collections.abc import Iterator
from typing import Final

from flightmode.model.cluster.failover_readiness_results import InaccessibleFiles
from flightmode.postgres.settings import PostgresConfig

_SCAN_S: Final = 0.2
"""How long one call scans.  The next call goes on from there, so the cost does not grow with the number of files."""
_REMEMBERED: Final = 100
_NAMED: Final = 3
"""How many paths a node reports, because its record is written every second."""
_FILE_BITS: Final = stat.S_IROTH | stat.S_IWOTH
_DIRECTORY_BITS: Final = stat.S_IRWXO


class FileAccessScanner:
    """Scans the data directory, the WAL and the tablespaces again and again, a part in each call."""

    def __init__(self, config: PostgresConfig) -> None:
        self._config = config
        self._walk: Iterator[None] | None = None
        self._root_by_path: dict[str, str] = {}
        self.result: InaccessibleFiles | None = None
        """What the calls so far have found.  None: nothing."""

    def scan(self, for_s: float = _SCAN_S) -> None:
        """Go on with the scan, and update `result`.  It blocks."""
        until_s = time.monotonic() + for_s
        data_dir = os.path.realpath(self._config.data_dir)
        # People put their files at the top, so a file there does not wait for the walk.
        for name in _list_names(data_dir):
            self._check_path(data_dir, f"{data_dir}/{name}")
        self._walk = self._walk or self._walk_roots(data_dir)
        for _ in self._walk:
            if time.monotonic() >= until_s:
                break
        else:
            self._walk = None
        for path, root in list(self._root_by_path.items()):
            self._check_path(root, path)
        self.result = self._summarize()

    def _walk_roots(self, data_dir: str) -> Iterator[None]:
        """Check every path, and yield after each one.  No directory stays open in between."""
        for root in _list_roots(data_dir):
            self._check_path(root, root)
            directories = deque([root])
            while directories:
                directory = directories.popleft()
                for name in _list_names(directory):
                    path = f"{directory}/{name}"
                    if self._check_path(root, path):
                        directories.append(path)
                    yield

    def _check_path(self, root: str, path: str) -> bool:
        """Remember or forget the path.  Return whether it is a directory that the walk can enter."""
        try:
            status = os.lstat(path)
        except OSError:
            # PostgreSQL has removed the file, or its directory is the one to report.
            self._root_by_path.pop(path, None)
            return False
        if _is_accessible(status, self._config.uid, self._config.gid):
            self._root_by_path.pop(path, None)
            return stat.S_ISDIR(status.st_mode)
        if len(self._root_by_path) < _REMEMBERED:
            self._root_by_path[path] = root
        return False

    def _summarize(self) -> InaccessibleFiles | None:
        if not self._root_by_path:
            return None
        paths = sorted(self._root_by_path)
        return InaccessibleFiles(
            user=self._config.user,
            paths=tuple(_make_printable(path) for path in paths[:_NAMED]),
            has_more=len(paths) > _NAMED,
            roots=tuple(_make_printable(root) for root in sorted(set(self._root_by_path.values()))),
        )


def _list_roots(data_dir: str) -> list[str]:
    """Return the data directory, and the targets of the links that PostgreSQL's programs follow."""
    tablespaces = f"{data_dir}/pg_tblspc"
    links = [f"{data_dir}/pg_wal", *(f"{tablespaces}/{oid}" for oid in _list_names(tablespaces))]
    return [data_dir, *(os.path.realpath(link) for link in links if os.path.islink(link))]


def _list_names(directory: str) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:
        # It was removed, or `_check_path` reports it.
        return []


def _is_accessible(status: os.stat_result, uid: int, gid: int) -> bool:
    """Judge by the mode, because this process may have more rights than PostgreSQL, or a read-only mount."""
    if stat.S_ISDIR(status.st_mode):
        needed_bits = _DIRECTORY_BITS
    elif stat.S_ISREG(status.st_mode):
        needed_bits = _FILE_BITS
    else:
        return True
    if status.st_uid == uid:
        needed_bits <<= 6
    elif status.st_gid == gid:
        needed_bits <<= 3
    return status.st_mode & needed_bits == needed_bits


def _make_printable(path: str) -> str:
    return "".join(character if character.isprintable() else "?" for character in path)
