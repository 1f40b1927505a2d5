"""Timeline history files in pg_wal (manual, 26.3.5)."""

from pathlib import Path

from flightmode.model.lsn import Lsn
from flightmode.model.timeline import History, parse


def received(data_dir: Path, position: Lsn, segment_bytes: int) -> int:
    """Return the latest timeline that has WAL up to `position` here, or 0 if none has.

    It is read from the segment names (manual, 30.5).  A segment of a later timeline only exists
    once WAL of that timeline was received or replayed.
    """
    last = max(position - 1, 0)
    place = f"{last >> 32:08X}{(last & 0xFFFFFFFF) // segment_bytes:08X}"
    names = (path.name for path in (data_dir / "pg_wal").glob(f"*{place}"))
    return max((int(name[:8], 16) for name in names if len(name) == 24), default=0)


def read(data_dir: Path, timeline: int) -> History | None:
    """Read a timeline's history from pg_wal.  Return None if its file is not there yet."""
    if timeline == 1:
        return History(1)
    try:
        return parse(timeline, (data_dir / "pg_wal" / f"{timeline:08X}.history").read_text())
    except FileNotFoundError:
        return None
