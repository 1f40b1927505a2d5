"""Follows PostgreSQL's log, and takes from each error only its time, severity and SQLSTATE.

Every other part of a message may quote a customer's data.
"""

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

_MOST_BYTES: Final = 1 << 20
"""For one read.  A log that grows faster is only sampled."""
_OURS: Final = re.compile(rb"[\d-]{10} \d\d:(\d\d):(\d\d\.\d{3}) \S+ \[\d+\] ([0-9A-Z]{5}) ")
"""The start of a line with `settings.LOG_LINE_PREFIX`."""
_LABEL: Final = re.compile(rb"([^\s:]+) ?:  ")
_SEVERE: Final = (b"ERROR", b"FATAL", b"PANIC")
_HARMLESS: Final = (b"LOG", b"WARNING", b"NOTICE", b"INFO", b"DEBUG")
_NO_ERROR: Final = (b"00", b"01", b"02")
_ZONES_S: Final = 900
"""Every time zone differs from UTC by a multiple of this."""


@dataclass(frozen=True, slots=True)
class LoggedError:
    """One error."""

    wall_s: float
    severity: str
    sqlstate: str
    """Empty if the user's own `log_line_prefix` lacks it."""


class LogErrorReader:
    """Reads what was added to the log since the last call.  The first call only finds the end."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._at: int | None = None

    def read(self, wall_s: float) -> tuple[list[LoggedError], int]:
        """Return the new errors, and how many bytes were skipped.  Blocks.  Raises OSError."""
        try:
            file = self._path.open("rb")
        except FileNotFoundError:
            self._at = 0
            return [], 0
        with file:
            size = os.fstat(file.fileno()).st_size
            # logrotate empties the file in place.
            since = size if self._at is None else self._at if self._at <= size else 0
            start = max(since, size - _MOST_BYTES)
            # The byte before tells whether a line begins here.  The middle of one is any text.
            file.seek(max(start - 1, 0))
            data = b"\n" * (start == 0) + file.read(size - max(start - 1, 0))
        *lines, unfinished = data.split(b"\n")
        self._at = size - len(unfinished) if lines else size
        return list(_parse_errors(lines[1:], wall_s)), start - since


def _parse_errors(lines: list[bytes], wall_s: float) -> Iterator[LoggedError]:
    before = b""
    for line in lines:
        # PostgreSQL indents the further lines of a message, so a value can't pass for a prefix.
        label = None if line.startswith(b"\t") else _LABEL.search(line, 0, 300)
        if label is None:
            continue
        ours, is_severe = _OURS.match(line), label[1] in _SEVERE
        if ours is None:
            if is_severe:
                yield LoggedError(wall_s, label[1].decode(), "")
            continue
        # In another language, an error is the first of the lines that share a prefix.
        is_first, before = ours[0] != before, ours[0]
        is_error = is_first and label[1] not in _HARMLESS and not ours[3].startswith(_NO_ERROR)
        if is_severe or is_error:
            ago_s = (wall_s - int(ours[1]) * 60 - float(ours[2]) + 5) % _ZONES_S - 5
            severity = label[1].decode() if is_severe else "ERROR"
            yield LoggedError(wall_s - ago_s, severity, ours[3].decode())
