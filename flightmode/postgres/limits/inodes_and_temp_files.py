"""Measures a node's inodes, and the temporary files of its PostgreSQL."""

import os
import re
import shutil
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

from flightmode.model.monitoring.resource_limits import LimitGauge, LimitKind, LimitMeasurements
from flightmode.model.text.printable import escape_unprintable
from flightmode.path_exists import path_exists

_OWNER: Final = re.compile(r"pgsql_tmp(\d+)")
"""A temporary file, or the directory of a parallel query, is named after its process."""


def measure_file_limits(places: Sequence[Path], data_dir: Path | None) -> LimitMeasurements:
    """Measure the file systems of these places and of the data directory.  Raises OSError.

    It blocks while a disk hangs.
    """
    if data_dir is None:
        return LimitMeasurements(tuple(_measure_inodes(places)))
    spaces = [data_dir / "base", *sorted(data_dir.glob("pg_tblspc/*/PG_*"))]
    disks = (*places, data_dir / "pg_wal", *spaces)
    return LimitMeasurements((*_measure_inodes(disks), *_measure_temp_files(spaces)))


def _measure_inodes(places: Sequence[Path]) -> Iterator[LimitGauge]:
    for mount in dict.fromkeys(_find_mount_point(each) for each in places if path_exists(each)):
        found, name = os.statvfs(mount), escape_unprintable(str(mount))
        # Btrfs has no fixed number of inodes, and reports 0.
        if found.f_files:
            used, size = found.f_files - found.f_favail, found.f_files
            yield LimitGauge(LimitKind.INODES, name, f"the inodes of {name}", used, size, size // 10)


def _find_mount_point(path: Path) -> Path:
    real = path.resolve()
    return next(each for each in (real, *real.parents) if each.is_mount())


def _measure_temp_files(spaces: Sequence[Path]) -> Iterator[LimitGauge]:
    """Yield, for each file system, the temporary files against the space that they could take."""
    mounts: dict[Path, Counter[str]] = {}
    for space in spaces:
        if path_exists(space):
            mounts.setdefault(_find_mount_point(space), Counter()).update(_temp_bytes_by_process(space / "pgsql_tmp"))
    for mount, sizes in mounts.items():
        used, key = sizes.total(), escape_unprintable(str(mount))
        size = used + shutil.disk_usage(mount).free
        most = f", most of it by pid {sizes.most_common(1)[0][0]}" if used else ""
        name = f"the room for temporary files on {key} ({used >> 20:,} MB{most})"
        yield LimitGauge(LimitKind.TEMPORARY, key, name, used, size, size // 10)


def _temp_bytes_by_process(directory: Path) -> Counter[str]:
    sizes = Counter[str]()
    for folder, _, names in os.walk(directory):
        for path in (Path(folder, name) for name in names):
            owner = _OWNER.match(path.relative_to(directory).parts[0])
            try:
                sizes[owner[1] if owner else "unknown"] += path.stat().st_size
            except FileNotFoundError:
                # Its query has just ended.
                continue
    return sizes
