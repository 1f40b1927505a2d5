"""Counts the files in the application's home that look like data: `scan-home HOME RESULT`.

This file is sent to the machine, and Debian's Python runs it as the application's user.  So it
imports only the standard library.  Every user can read the result, so it names no upload.
"""

import json
import os
import re
import sys
from collections import Counter, deque
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from itertools import islice
from pathlib import Path

MOST_ENTRIES = 20_000
_MOST_IN_A_DIRECTORY = 2_000
_SQLITE = b"SQLite format 3\0"
NO_DATA_BELOW = re.compile(
    r"(.*[._-])?caches?([._-].*)?|\.?te?mp|logs?|run|(flask_)?sessions?|node_modules|nltk_data|\.pki", re.I
)
NO_DATA = re.compile(
    r".*\.(pid|lock|sock|te?mp|pyc|djcache|cache)|.*-(wal|shm|journal)"
    r"|(.*\.(log|out|err)|(access|error)_log|logs?\.txt)([.-][\d_-]+)?(\.(gz|zip|bz2|xz))?"
    r"|(counter|histogram|summary|gauge_[a-z]+)_\d+\.db"
    r"|.*celerybeat.*|(.*beat[._-]?)?schedule(\.(db|dat|dir|bak))?|cache\.(db|sqlite3?)",
    re.I,
)


@dataclass
class Scan:
    """The fields of `LocalFiles`."""

    count: int = 0
    size_bytes: int = 0
    example: str = ""
    has_sqlite: bool = False
    is_partial: bool = False


def scan_home(home: Path, most_entries: int = MOST_ENTRIES) -> Scan:
    """Look at up to `most_entries` names, those near the top first.  Follows no link."""
    scan, places = Scan(), Counter[str]()
    for path in _list_files(home, most_entries, scan):
        parts = path.relative_to(home).parts
        try:
            size_bytes = path.lstat().st_size
            is_sqlite = _is_sqlite(path)
        except FileNotFoundError:
            continue
        except OSError:
            scan.is_partial = True
            continue
        # Tools keep their settings in hidden files.  Only a database there is data.
        if not size_bytes or (not is_sqlite and any(each.startswith(".") for each in parts)):
            continue
        scan.count, scan.size_bytes = scan.count + 1, scan.size_bytes + size_bytes
        places[str(home.joinpath(*parts[:-1][:1]))] += 1
        if is_sqlite and not scan.has_sqlite:
            scan.has_sqlite, scan.example = True, str(path)
    if places and not scan.has_sqlite:
        scan.example = places.most_common(1)[0][0]
    return scan


def _list_files(home: Path, left: int, scan: Scan) -> Iterator[Path]:
    waiting = deque([home])
    while waiting and left > 0:
        directory = waiting.popleft()
        most = min(left, _MOST_IN_A_DIRECTORY)
        try:
            if (directory / "CACHEDIR.TAG").exists():
                continue
            with os.scandir(directory) as listing:
                entries = list(islice(listing, most))
        except OSError as failure:
            scan.is_partial |= not isinstance(failure, FileNotFoundError)
            continue
        left -= len(entries)
        scan.is_partial |= len(entries) == most
        for each in entries:
            if each.is_dir(follow_symlinks=False):
                if each.name != "__pycache__" and not NO_DATA_BELOW.fullmatch(each.name):
                    waiting.append(Path(each))
            elif each.is_file(follow_symlinks=False) and not NO_DATA.fullmatch(each.name):
                yield Path(each)
    scan.is_partial |= bool(waiting)


def _is_sqlite(path: Path) -> bool:
    number = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        return os.read(number, len(_SQLITE)) == _SQLITE
    finally:
        os.close(number)


def main() -> None:
    """Scan, and replace the result."""
    home, result = map(Path, sys.argv[1:])
    now_s = float(Path("/proc/uptime").read_text().split()[0])
    draft = result.with_suffix(".draft")
    draft.write_text(json.dumps({"at_s": now_s, **asdict(scan_home(home))}))
    draft.replace(result)


if __name__ == "__main__":
    main()
