"""Keeps a copy of the WAL that a rewind is about to undo, for pg_waldump.

No commit in it was acknowledged, unless the new primary's disk has lost that commit without a trace.  A hard
link would not do, because pg_rewind overwrites the segment of the fork in place.
"""

import shutil
from pathlib import Path
from typing import Final

import structlog

from flightmode.model.backups.backup_archive import WalSegment
from flightmode.model.wal.lsn import PAGE_HEADER
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.process import durable_write

_log = structlog.get_logger("postgres.segments")

_MOST_BYTES: Final = 64 << 20
"""An acknowledged commit can only be at the start of that WAL, and the rewind needs the disk too."""
_KEPT_S: Final = 7 * 86400.0


def locate_diverged_wal(data_dir: Path) -> Path:
    return data_dir.with_name(f"{data_dir.name}.diverged")


def keep_diverged_wal(data_dir: Path, history: TimelineHistory) -> None:
    """Copy the first segments with WAL that is not in `history`.

    A failure is only logged, because the node must rejoin even on a nearly full disk.
    """
    place = locate_diverged_wal(data_dir)
    try:
        durable_write.make_directory(place, 0o700)
        copied_bytes = 0
        for segment in sorted((data_dir / "pg_wal").glob("[0-9A-F]" * 24)):
            if copied_bytes < _MOST_BYTES and _has_wal_after_fork(segment, history):
                with segment.open("rb") as source, durable_write.replacing(place / segment.name) as target:
                    shutil.copyfileobj(source, target)
                copied_bytes += segment.stat().st_size
        _log.info("kept the WAL that the rewind undoes", path=str(place), size_bytes=copied_bytes)
    except OSError as failure:
        _log.warning("could not keep the WAL that the rewind undoes", why=str(failure))


def expire_diverged_wal(data_dir: Path, wall_s: float) -> None:
    """Delete the segments that were kept more than seven days ago.  Raises OSError."""
    for segment in locate_diverged_wal(data_dir).glob("*"):
        if wall_s - segment.stat().st_mtime > _KEPT_S:
            segment.unlink()


def _has_wal_after_fork(path: Path, history: TimelineHistory) -> bool:
    size = path.stat().st_size
    if size < PAGE_HEADER.size:
        return False
    segment = WalSegment.parse(path.name, size)
    if history.contains_position(segment.timeline, segment.end_lsn(size)):
        return False
    with path.open("rb") as file:
        page_address = PAGE_HEADER.unpack(file.read(PAGE_HEADER.size))[3]
    # A recycled segment that is not in use yet still has its old position in its first page.
    return bool(page_address == segment.start_lsn(size))
