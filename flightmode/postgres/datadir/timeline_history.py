"""Timeline history files in pg_wal (manual, 26.3.5), and placeholders for skipped numbers (B3).

A placeholder is an empty history file.  A real one always names its parent.  PostgreSQL finds the
newest timeline by trying consecutive numbers (findNewestTimeLine in timeline.c), so:

- A promotion takes the number after the last placeholder.
- A primary needs a placeholder for each skipped number.  A standby fetches every file between its
  own timeline and the primary's, and can't stream if one is missing.
- A placeholder must not be the last of its row.  A standby would take it for the newest timeline,
  and refuse to start.  Nor would it fetch the real file if a leader used that number later.

PostgreSQL never archives a placeholder, because it has no `.ready` file.
"""

import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from flightmode.model.wal.lsn import Lsn
from flightmode.model.wal.timeline import TimelineHistory, history_file_name, parse_history_file
from flightmode.path_exists import path_exists
from flightmode.postgres.settings import PostgresConfig
from flightmode.postgres.system import durable_file_operations

_NAME: Final = re.compile(r"[0-9A-F]{8}\.history")
_RESUMED: Final = "resumed after a boot"


def read_standby_timelines(data_dir: Path, position: Lsn, segment_bytes: int) -> tuple[int, int]:
    """Return `received_timeline` and `newest_timeline`."""
    return received_timeline(data_dir, position, segment_bytes), newest_timeline(data_dir)


def received_timeline(data_dir: Path, position: Lsn, segment_bytes: int) -> int:
    """Return the latest timeline that has WAL up to `position` here, or 0 if none has.

    It is read from the segment names (manual, 30.5).  A segment of a later timeline only exists
    once WAL of that timeline was received or replayed.
    """
    last = max(position - 1, 0)
    place = f"{last >> 32:08X}{(last & 0xFFFFFFFF) // segment_bytes:08X}"
    names = (path.name for path in (data_dir / "pg_wal").glob(f"*{place}"))
    return max((int(name[:8], 16) for name in names if len(name) == 24), default=0)


def read_history(data_dir: Path, timeline: int) -> TimelineHistory | None:
    """Read a timeline's history from pg_wal.  Return None if its real file is not there, or is damaged."""
    if timeline == 1:
        return TimelineHistory(1)
    try:
        text = _history_path(data_dir, timeline).read_text(errors="replace")
        history = parse_history_file(timeline, text)
    except FileNotFoundError, ValueError:
        return None
    return history if history.ancestors and "\0" not in text else None


def mark_resumed(config: PostgresConfig, timeline: int) -> None:
    """Note in a new history file, before anybody has read it, that the same primary went on from its end.

    The note replaces the reason, which is free text.  Each later timeline inherits it.
    """
    path = _history_path(config.data_dir, timeline)
    switches = path.read_text().rpartition("\t")[0]
    durable_file_operations.write_durably(config, path, f"{switches}\t{_RESUMED}\n")


def read_resumed(data_dir: Path, timeline: int) -> frozenset[int]:
    """Return the ancestors whose end has the note of `mark_resumed`."""
    lines = _history_path(data_dir, timeline).read_text(errors="replace").splitlines() if timeline > 1 else []
    return frozenset(int(each.split()[0]) for each in lines if each.endswith(f"\t{_RESUMED}"))


class TimelineHistoryCache:
    """Remembers the last history that was read, because a real history file never changes."""

    def __init__(self, data_dir: Path) -> None:
        self._data_dir = data_dir
        self._last: TimelineHistory | None = None

    def read(self, timeline: int) -> TimelineHistory | None:
        if self._last is None or self._last.timeline != timeline:
            self._last = read_history(self._data_dir, timeline)
        return self._last


def newest_timeline(data_dir: Path) -> int:
    """Return the highest timeline that has a real history file here, or 1."""
    return max((timeline for timeline, real in _list_history_files(data_dir).items() if real), default=1)


def add_placeholders(config: PostgresConfig, timelines: Iterable[int]) -> None:
    """Create a placeholder for each of these numbers that has no history file.

    Nothing is synced.  A promotion syncs the directory when it writes its own history file, and
    `sync_placeholders` runs after each start of a primary.
    """
    for timeline in timelines:
        path = _history_path(config.data_dir, timeline)
        if not path_exists(path):
            path.touch(0o600)
        durable_file_operations.chown_to_postgres(config, path)


def remove_trailing_placeholders(data_dir: Path) -> None:
    """Remove the placeholders that lead to no real history file.

    A promotion that was given up leaves them behind, and so does an interrupted WAL receiver.
    """
    found = _list_history_files(data_dir)
    for timeline in sorted(found, reverse=True):
        if not found[timeline] and timeline + 1 not in found:
            durable_file_operations.remove(_history_path(data_dir, timeline))
            del found[timeline]


def sync_placeholders(config: PostgresConfig, timeline: int) -> None:
    """Give a primary on `timeline` exactly the placeholders that its standbys may ask for.

    A clone has none of its source's placeholders, and a restored directory never had any.
    """
    history = read_history(config.data_dir, timeline)
    if history is not None:
        add_placeholders(config, sorted(set(range(2, timeline)) - set(history.timelines)))
    remove_trailing_placeholders(config.data_dir)


def _history_path(data_dir: Path, timeline: int) -> Path:
    return data_dir / "pg_wal" / history_file_name(timeline)


def _list_history_files(data_dir: Path) -> dict[int, bool]:
    """Return the numbers of all history files, and whether each file is real."""
    paths = (data_dir / "pg_wal").glob("*.history")
    return {int(path.name[:8], 16): path.stat().st_size > 0 for path in paths if _NAME.fullmatch(path.name)}
