"""Writes the files of the access log, and bounds their size and age."""

import os
from datetime import datetime
from pathlib import Path
from typing import Final

from flightmode.model.web.access_log import FILE

FILE_BYTES: Final = 20 * 10**6
FILES: Final = 10
KEPT_S: Final = 7 * 86400.0
_ROTATES_S: Final = 86400.0


class AccessLogFiles:
    """The files in one state directory.  Every method raises OSError."""

    def __init__(self, state_dir: Path) -> None:
        self._paths = [state_dir / FILE, *(state_dir / f"{FILE}.{number}" for number in range(1, FILES))]

    def append(self, lines: bytes) -> None:
        """Add lines.  They are not flushed, because PostgreSQL may use the same disk."""
        newest = self._paths[0]
        if newest.exists() and newest.stat().st_size + len(lines) > FILE_BYTES:
            self._rotate()
        with open(newest, "ab", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
            file.write(lines)

    def expire(self, wall_s: float) -> None:
        """Begin a new file each day, and delete each file whose first line is too old."""
        if _read_age_s(self._paths[0], wall_s) > _ROTATES_S:
            self._rotate()
        for path in self._paths:
            if _read_age_s(path, wall_s) > KEPT_S:
                path.unlink()
        # `flightmode logs` needs the newest file, also before the first request.
        self.append(b"")

    def delete(self) -> None:
        """Delete the whole log."""
        for path in self._paths:
            path.unlink(missing_ok=True)

    def _rotate(self) -> None:
        for number in reversed(range(1, FILES)):
            if self._paths[number - 1].exists():
                os.rename(self._paths[number - 1], self._paths[number])


def _read_age_s(path: Path, wall_s: float) -> float:
    """Return the age of the file's first line, or 0 without one.  A wrong clock only makes it older."""
    try:
        with path.open("rb") as file:
            stamp = file.read(32).partition(b" ")[0]
    except FileNotFoundError:
        return 0.0
    try:
        return abs(wall_s - datetime.fromisoformat(stamp.decode()).timestamp()) if stamp else 0.0
    except ValueError:
        # A power cut has damaged the line.
        return float("inf")
