"""Chooses how PostgreSQL syncs its data directory before crash recovery.

By default it opens and syncs each file.  That takes a second for a few thousand tables, and nobody
can write meanwhile.  `syncfs` flushes the whole file system at once.  It is only safe if failed
writes are reported, and kernels before 5.8 report success.
"""

import os
import re
from pathlib import Path
from typing import Final

_REPORTS_SINCE: Final = (5, 8)
_USUAL: Final = ("ext4", "xfs", "btrfs")
"""Other file systems, such as overlays, may not report write errors."""
_MOUNTS: Final = Path("/proc/self/mountinfo")


def choose_sync_method(data_dir: Path, release: str | None = None, mounts: str | None = None) -> str:
    """Return the value of recovery_init_sync_method: fsync or syncfs.

    `release` and `mounts` default to those of the running kernel.  Raises OSError.
    """
    told = re.match(r"(\d+)\.(\d+)", os.uname().release if release is None else release)
    if told is None or (int(told[1]), int(told[2])) < _REPORTS_SINCE:
        return "fsync"
    kinds = _parse_filesystem_types(_MOUNTS.read_text() if mounts is None else mounts)
    usual = all(_filesystem_type_at(place, kinds) in _USUAL for place in list_synced_dirs(data_dir))
    return "syncfs" if usual else "fsync"


def list_synced_dirs(data_dir: Path) -> list[Path]:
    """Return the directories that PostgreSQL syncs (fd.c, SyncDataDirectory)."""
    return [each.resolve() for each in (data_dir, data_dir / "pg_wal", *data_dir.glob("pg_tblspc/*"))]


def _parse_filesystem_types(mounts: str) -> dict[Path, str]:
    """Return the file system type of each mount point.

    A later mount hides an earlier one (proc(5)).
    """
    kinds = {}
    for line in mounts.splitlines():
        before, _, after = line.partition(" - ")
        point = re.sub(r"\\(\d{3})", lambda found: chr(int(found[1], 8)), before.split()[4])
        kinds[Path(point)] = after.split()[0]
    return kinds


def _filesystem_type_at(place: Path, kinds: dict[Path, str]) -> str:
    return next((kinds[each] for each in (place, *place.parents) if each in kinds), "")
