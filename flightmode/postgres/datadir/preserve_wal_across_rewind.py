"""Keeps the WAL that pg_rewind would remove, and that the following start needs.

pg_rewind removes every segment that its source no longer has.  Recovery starts at the redo point of
the last common checkpoint.  On a busy server that is hundreds of megabytes earlier, and the source
has removed that WAL if it has written a checkpoint since.  So each segment is hard-linked before
the rewind, and those of the common history are put back afterwards.

Source: `filemap.c` and `pg_rewind.c`; for the recovery, `xlogrecovery.c`.
"""

import os
import re
import shutil
from pathlib import Path

import structlog

from flightmode.model.backups.backup_archive import expected_segments
from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.path_exists import path_exists
from flightmode.postgres.datadir.backup_label import read_label_start
from flightmode.postgres.system import durable_file_operations

_log = structlog.get_logger("postgres.segments")

_NAME = re.compile("[0-9A-F]{24}")


def _wal_dir(data_dir: Path) -> Path:
    return data_dir / "pg_wal"


def saved_wal_dir(data_dir: Path) -> Path:
    """Return the directory for the hard links: on the same disk, but outside pg_rewind's reach."""
    wal = _wal_dir(data_dir)
    near = wal.resolve() if wal.is_symlink() else data_dir
    return near.with_name(f"{near.name}.wal")


def save_segments(data_dir: Path) -> None:
    """Hard-link each segment.

    A failure is only logged, since the rewind may succeed without them.
    """
    place = saved_wal_dir(data_dir)
    try:
        remove_saved_segments(data_dir)
        place.mkdir(mode=0o700)
        for segment in _wal_dir(data_dir).iterdir():
            if _NAME.fullmatch(segment.name):
                os.link(segment, place / segment.name)
    except OSError as failure:
        _log.warning("could not hard-link the WAL to keep it during the rewind", why=str(failure))


def restore_saved_segments(data_dir: Path, history: TimelineHistory, segment_bytes: int) -> int:
    """Put back the missing segments that end before their timeline forked, and return their number.

    Later WAL is what the rewind undoes, and recovery MUST NOT find it.
    """
    place, count = saved_wal_dir(data_dir), 0
    for kept in sorted(place.iterdir()) if path_exists(place) else ():
        first = _wal_dir(data_dir) / kept.name
        if not path_exists(first) and _ends_before_fork(kept.name, history, segment_bytes):
            kept.rename(first)
            count += 1
    if count:
        durable_file_operations.sync_directory(_wal_dir(data_dir))
    remove_saved_segments(data_dir)
    return count


def first_missing_segment(data_dir: Path, history: TimelineHistory, until: Lsn, segment_bytes: int) -> str | None:
    """Return the first missing segment that recovery needs to reach `until`, or None.

    pg_rewind copies all WAL of its source.  Segments after the last one that is here were written
    meanwhile, and will be streamed.
    """
    begin = read_label_start(data_dir / "backup_label")
    if begin is None:
        return None
    missing = None
    first, last = begin // segment_bytes, until // segment_bytes
    for segment in expected_segments(history, first, last + 1, segment_bytes):
        name = segment.file_name(segment_bytes)
        if not path_exists(_wal_dir(data_dir) / name):
            missing = missing or name
        elif missing is not None:
            return missing
    return None


def remove_saved_segments(data_dir: Path) -> None:
    """Remove the hard links, including those of an interrupted run."""
    shutil.rmtree(saved_wal_dir(data_dir), ignore_errors=True)


def _ends_before_fork(name: str, history: TimelineHistory, segment_bytes: int) -> bool:
    """Whether the segment ends before its timeline forked, by its name (manual,
    "WAL Internals")."""
    timeline, high, low = (int(name[at : at + 8], 16) for at in (0, 8, 16))
    end = Lsn((high << 32) + (low + 1) * segment_bytes)
    left_at = history.timeline_end_lsn(timeline)
    return left_at is not None and end <= left_at
