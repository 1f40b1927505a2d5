"""How PostgreSQL makes sure, before it recovers, that what it wrote before is on the disk.

By default it opens and syncs each file, which takes a second for some thousand tables, and nobody
can write meanwhile.  `syncfs` has the kernel write back the whole file system at once.  It may only
be used where a write that fails then is reported: kernels before 5.8 say that all is well.
"""

import os
import re
from pathlib import Path
from typing import Final

_REPORTS_SINCE: Final = (5, 8)
_USUAL: Final = ("ext4", "xfs", "btrfs")
"""Others may have no errors to report, as layers over a file system do."""
_MOUNTS: Final = Path("/proc/self/mountinfo")


def method(data_dir: Path, release: str | None = None, mounts: str | None = None) -> str:
    """For recovery_init_sync_method: fsync | syncfs.

    `release`, `mounts`: of this kernel; None: it is asked.  Raises OSError.
    """
    told = re.match(r"(\d+)\.(\d+)", os.uname().release if release is None else release)
    if told is None or (int(told[1]), int(told[2])) < _REPORTS_SINCE:
        return "fsync"
    kinds = _kinds(_MOUNTS.read_text() if mounts is None else mounts)
    usual = all(_kind_at(place, kinds) in _USUAL for place in _places(data_dir))
    return "syncfs" if usual else "fsync"


def _places(data_dir: Path) -> list[Path]:
    """Those that PostgreSQL syncs (fd.c, SyncDataDirectory)."""
    return [
        each.resolve() for each in (data_dir, data_dir / "pg_wal", *data_dir.glob("pg_tblspc/*"))
    ]


def _kinds(mounts: str) -> dict[Path, str]:
    """The file system of each mount point; of two at one place the later one is seen (proc(5))."""
    kinds = {}
    for line in mounts.splitlines():
        before, _, after = line.partition(" - ")
        point = re.sub(r"\\(\d{3})", lambda found: chr(int(found[1], 8)), before.split()[4])
        kinds[Path(point)] = after.split()[0]
    return kinds


def _kind_at(place: Path, kinds: dict[Path, str]) -> str:
    return next((kinds[each] for each in (place, *place.parents) if each in kinds), "")
