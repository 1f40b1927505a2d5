"""The flight recorder: one line of JSON for every significant decision.

A quiet node makes the same decision several times a second, and the journal keeps only one of them
per `_QUIET_S`. It keeps every decision that changed something, failed, or followed a different rule
than the previous one. A separate thread writes the lines, because a stalled disk must not stall
decisions. Lines that can't be written in time are dropped and counted.

The files cover some hours. `decision_archive.py` keeps the decisions that changed something for weeks.
"""

import queue
import threading
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from flightmode.agent.action_executor import ActionOutcome
from flightmode.agent.decision_archive import DecisionArchive
from flightmode.agent.journal_file import JournalFile, JournalRecord
from flightmode.decide.describe_actions import is_routine
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.path_exists import path_exists

_QUIET_S = 10.0
_FILE_BYTES = 16 << 20
_FILES = 4
_WAITING = 1000
_RECENT = 200
_CLOSE_S = 1.0


class Journal(Protocol):
    """Records an agent's decisions."""

    def write(self, view: View, decision: Decision, outcomes: tuple[ActionOutcome, ...]) -> None:
        """Record the decision, unless it is a routine repeat.  Never blocks, never raises."""


class RepeatFilter:
    """Filters out routine decisions that repeat the rule of the last recorded one."""

    def __init__(self) -> None:
        self._rule = ""
        self._kept_s = -1e9

    def should_omit(self, view: View, decision: Decision, outcomes: tuple[ActionOutcome, ...]) -> bool:
        """Return whether to omit this decision.  If not, remember it as the last recorded one."""
        failed = any(done.error is not None for done in outcomes)
        quiet = all(is_routine(done.action) for done in outcomes) and not failed
        recent = view.now_s - self._kept_s < _QUIET_S
        if quiet and recent and decision.rule == self._rule:
            return True
        self._rule, self._kept_s = decision.rule, view.now_s
        return False


class FileJournal:
    """Writes `journal.jsonl` in the node's state directory, and keeps a few rotated files."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._file = JournalFile(self.path)
        self._archive = DecisionArchive(directory)
        self._silence = RepeatFilter()
        self._queue: queue.Queue[JournalRecord | None] = queue.Queue(_WAITING)
        self._thread = threading.Thread(target=self._write_queued_records, name="journal", daemon=True)
        self.dropped = 0
        """How many records were lost to a write error or a full queue."""
        self.recent: deque[JournalRecord] = deque(maxlen=_RECENT)
        """The latest records, for readers in this process."""
        self._thread.start()

    @property
    def path(self) -> Path:
        return self._directory / "journal.jsonl"

    def write(self, view: View, decision: Decision, outcomes: tuple[ActionOutcome, ...]) -> None:
        if self._silence.should_omit(view, decision, outcomes):
            return
        record = JournalRecord(view, decision, tuple(done.error for done in outcomes))
        self.recent.append(record)
        try:
            self._queue.put_nowait(record)
        except queue.Full:
            self.dropped += 1

    def close(self) -> None:
        """Write the queued records and stop the thread.  Waits at most two seconds."""
        with suppress(queue.Full):
            # If the disk has stalled, the queue does not drain, and its records are lost.
            self._queue.put(None, timeout=_CLOSE_S)
            self._thread.join(_CLOSE_S)

    def _write_queued_records(self) -> None:
        while (record := self._queue.get()) is not None:
            try:
                self._append(record)
            except Exception:
                # This includes a lack of memory.  The next record may fit.
                self.dropped += 1

    def _append(self, record: JournalRecord) -> None:
        self._directory.mkdir(parents=True, exist_ok=True)
        if self._file.is_larger_than(_FILE_BYTES):
            self._rotate()
        self._file.append(record)
        self._archive.offer(record)

    def _rotate(self) -> None:
        for number in range(_FILES - 1, 0, -1):
            older = self.path.with_suffix(f".jsonl.{number}")
            if path_exists(older):
                older.replace(self.path.with_suffix(f".jsonl.{number + 1}"))
        self.path.replace(self.path.with_suffix(".jsonl.1"))
