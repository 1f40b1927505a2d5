"""Keeps the decisions that changed something for weeks, with a few records before and after each.

The journal covers only hours, because even a quiet node records its whole view every ten seconds.  The
archive has the journal's format.  It grows in `decisions.jsonl`, and a full file is compressed into
`decisions.jsonl.NUMBER.gz`.  The oldest of those are deleted when together they exceed `_COMPRESSED_BYTES`.
"""

import gzip
import io
import shutil
from collections import Counter, deque
from collections.abc import Hashable
from pathlib import Path
from typing import Final

from flightmode.agent.journal_file import JournalFile, JournalRecord
from flightmode.decide.describe_actions import is_routine
from flightmode.path_exists import path_exists
from flightmode.process import durable_write

ARCHIVE: Final = "decisions.jsonl"
_FILE_BYTES: Final = 4 << 20
_COMPRESSED_BYTES: Final = 28 << 20
_CONTEXT: Final = 3
"""How many records are kept before and after a change.  On a quiet node, they cover half a minute."""
_MOST_REPEATS: Final = 10
"""How often an hour the same change is kept.  A node that retries all night must not push out the cause."""
_HOUR_S: Final = 3600.0


def list_archive_files(directory: Path) -> list[Path]:
    """Return the archive's files, oldest first."""
    current = directory / ARCHIVE
    return [*_list_compressed_files(directory), *([current] if path_exists(current) else [])]


def _compress_file(path: Path) -> bytes:
    """Compress a file in pieces, because the agent would keep the memory of a buffer for all of it."""
    compressed = io.BytesIO()
    with path.open("rb") as source, gzip.GzipFile(fileobj=compressed, mode="wb", compresslevel=6) as target:
        shutil.copyfileobj(source, target)
    return compressed.getvalue()


def _list_compressed_files(directory: Path) -> list[Path]:
    return sorted(directory.glob(f"{ARCHIVE}.{'[0-9]' * 8}.gz"))


class ChangeSelector:
    """Chooses the records of the journal that the archive keeps."""

    def __init__(self) -> None:
        self._situation: Hashable = None
        self._before: deque[JournalRecord] = deque(maxlen=_CONTEXT)
        self._left_after = 0
        self._hour = 0.0
        self._repeats: Counter[tuple[object, ...]] = Counter()

    def select(self, record: JournalRecord) -> list[JournalRecord]:
        """Take the journal's next record, and return those to keep now, oldest first."""
        if self._is_new_change(record):
            selected = [*self._before, record]
            self._before.clear()
            self._left_after = _CONTEXT
            return selected
        if self._left_after > 0:
            self._left_after -= 1
            return [record]
        self._before.append(record)
        return []

    def _is_new_change(self, record: JournalRecord) -> bool:
        """Whether it acts, fails, or has another rule, term or problem, and has not done the same too often."""
        decision = record.decision
        state = record.view.store.state
        situation = (decision.rule, None if state is None else state.term, decision.problem is None)
        is_other_situation = situation != self._situation
        self._situation = situation
        actions = tuple(type(action) for action in decision.actions if not is_routine(action))
        has_failed = any(error is not None for error in record.errors)
        if not (is_other_situation or actions or has_failed):
            return False
        hour = record.view.now_s // _HOUR_S
        if hour != self._hour:
            self._hour = hour
            self._repeats.clear()
        change = (situation, actions, has_failed)
        self._repeats[change] += 1
        return self._repeats[change] <= _MOST_REPEATS


class DecisionArchive:
    """Writes the archive in a node's state directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = JournalFile(directory / ARCHIVE)
        self._selector = ChangeSelector()

    def offer(self, record: JournalRecord) -> None:
        """Take the journal's next record.  Raises OSError."""
        for selected in self._selector.select(record):
            self._file.append(selected)
            if self._file.is_larger_than(_FILE_BYTES):
                self._compress()

    def _compress(self) -> None:
        """Replace the full file.  A crash in between leaves its records twice, and loses none."""
        files = _list_compressed_files(self._directory)
        number = int(files[-1].name.split(".")[-2]) + 1 if files else 1
        content = _compress_file(self._file.path)
        size = len(content) + sum(path.stat().st_size for path in files)
        while files and size > _COMPRESSED_BYTES:
            oldest = files.pop(0)
            size -= oldest.stat().st_size
            oldest.unlink()
        durable_write.write_file(self._directory / f"{ARCHIVE}.{number:08d}.gz", content)
        self._file.path.unlink()
