"""Remembers each `restore` or `undo` that has not got its answer on this machine yet.

The node keeps the result, but it may be silent, or may have given the result to another command or computer.
Without a note, the repeated command would then pass for a new one.
"""

import hashlib
import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from flightmode.process.durable_write import make_directory, remove_file, write_file


@dataclass(frozen=True, slots=True)
class AwaitedCommand:
    """A command that was sent to a node."""

    typed: Sequence[str]
    node: str
    result: str | None = None
    """How it ended, once that has been shown on this machine.  The node may no longer know."""


@dataclass(frozen=True, slots=True)
class AwaitedCommands:
    """A directory with one file for each command, so that no command can displace another's note."""

    directory: Path

    def remember(self, command: AwaitedCommand) -> None:
        """Write the command's note.  Raises OSError."""
        make_directory(self.directory)
        write_file(self._locate(command.typed), json.dumps(asdict(command)))

    def find(self, typed: Sequence[str]) -> AwaitedCommand | None:
        """Return the note about these words."""
        try:
            return AwaitedCommand(**json.loads(self._locate(typed).read_text()))
        except OSError, ValueError, TypeError:
            # A damaged note, or another user's, must not prevent every restore.
            return None

    def forget(self, typed: Sequence[str]) -> None:
        """Remove the note about these words."""
        if self.find(typed) is not None:
            remove_file(self._locate(typed))

    def _locate(self, typed: Sequence[str]) -> Path:
        return self.directory / hashlib.sha256(json.dumps([*typed]).encode()).hexdigest()
