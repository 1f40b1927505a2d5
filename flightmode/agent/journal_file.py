"""A journal's record, and a file to which records are appended."""

import os
from dataclasses import dataclass
from pathlib import Path

from flightmode.agent.journal_deduplication import HistoryDeduplicator
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.path_exists import path_exists


@dataclass(frozen=True, slots=True)
class JournalRecord:
    """One journal entry: the view, the decision, and the outcome of its actions."""

    view: View
    decision: Decision
    errors: tuple[str | None, ...]
    """The error of each action that was tried, in order.  None means success."""


class JournalFile:
    """Appends lines of JSON.  The file may be moved away between two calls."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._is_known = False
        """Whether this process has made the last write to the file, and that write has succeeded."""
        self._histories = HistoryDeduplicator()
        """The timeline histories that this process has written to the file."""

    def is_larger_than(self, size: int) -> bool:
        return path_exists(self.path) and self.path.stat().st_size > size

    def append(self, record: JournalRecord) -> None:
        """Write a record, and create the file if it is missing.  Raises OSError."""
        was_known = self._is_known and path_exists(self.path)
        self._is_known = False
        if not was_known:
            # Lost lines may have held a history that later lines would refer to.
            self._histories = HistoryDeduplicator()
        lines = self._histories.encode_record(record)
        with open(self.path, "ab", opener=_open_owner_only) as file:
            # An earlier write may have left a partial last line, so start on a new one.
            may_be_torn = not was_known and file.tell() > 0
            file.write((b"\n" if may_be_torn else b"") + b"\n".join([*lines, b""]))
        self._is_known = True


def _open_owner_only(path: str, flags: int) -> int:
    """Open a file with mode 0600: the journal names databases, roles, and who made each request."""
    return os.open(path, flags, 0o600)
