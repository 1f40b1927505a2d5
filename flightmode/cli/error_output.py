"""Words and prints the error of a command, as text or as JSON.

Only this module says that nothing was changed.  An error states that as `changed_nothing`, but it can't know
what its caller has done before, such as a reboot.  `changes_made.py` has that.
"""

import json
import os
import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.changes_made import list_changes
from flightmode.errors import FlightmodeError

_MOST_CHANGES_SHOWN: Final = 8
_OLD_NODES_CLAIM: Final = re.compile(r"\b(nothing) (?=was (?:changed|done)\b)", re.IGNORECASE)
"""Nodes of 0.3.0 and ce759504 send that fact only as words, which any error may quote.  It goes with their support."""
_JSON_ERROR_START: Final = '{"error":'


def word_message(failure: FlightmodeError) -> str:
    """Return the error's message.  If it would deny a change that this command has made, list the changes."""
    changes = list_changes()
    message = failure.message
    is_denial = failure.changed_nothing or _OLD_NODES_CLAIM.search(message) is not None
    if failure.changed_nothing:
        outcome = "nothing more was changed" if changes else "nothing was changed"
        message = f"{outcome}:\n  {message}" if "\n" in message else f"{outcome}: {message}"
    if not changes or not is_denial:
        return message
    if len(changes) > _MOST_CHANGES_SHOWN:
        changes[_MOST_CHANGES_SHOWN - 1 :] = [f"and {len(changes) - _MOST_CHANGES_SHOWN + 1} more"]
    message = _OLD_NODES_CLAIM.sub(r"\1 more ", message)
    return "\n  ".join((f"{message}\nBefore that, this command had made these changes:", *changes))


def print_error(failure: FlightmodeError, trace: Sequence[str], *, as_json: bool) -> None:
    """Print the error on standard error.  `trace` is the traceback of an unexpected exception."""
    # Imported here, because an agent must start quickly.
    from rich.text import Text

    from flightmode.cli.output import err
    from flightmode.cli.terminal import HangingText

    message = word_message(failure)
    if as_json:
        fields = {"code": failure.code, "message": message, "retry": failure.retry, "hint": failure.hint_text}
        if trace:
            fields["trace"] = "".join(trace)
        print(_format_json_error(fields), file=sys.stderr)
        return
    if trace:
        err.print("".join(trace), end="", soft_wrap=True)
    text = Text.assemble((f"error {failure.code}: ", "bold red"), _indent_continuation(message))
    # In the journal, each line would be an entry of its own.
    is_logged = "JOURNAL_STREAM" in os.environ and not err.is_terminal
    err.print(HangingText(text, 4), soft_wrap=is_logged)
    err.print(f"  hint: {failure.hint_text}", soft_wrap=is_logged)


def _indent_continuation(message: str) -> str:
    """Indent all lines but the first deeper than a hint, so that quoted text can't pass for one."""
    first, *others = message.split("\n")
    return "\n".join((first, *(f"    {line.removeprefix('  ')}" for line in others)))


def _format_json_error(fields: dict[str, object]) -> str:
    from flightmode.cli.output import format_json

    return format_json({"error": fields})


@dataclass(slots=True)
class NodeErrorRelay:
    """Passes on a node's output, in which an error of `--json` may invite a retry only with `allows_retry`.

    The output arrives in arbitrary pieces.  Only the start of such an error waits for the end of its line,
    so a question is shown at once.
    """

    allows_retry: bool
    _held: str = ""

    def feed(self, piece: str) -> str:
        """Return the text to show now."""
        if self.allows_retry:
            return piece
        *lines, rest = (self._held + piece).split("\n")
        # An error may follow a question on its line.
        start = rest.find("{")
        may_be_error = start >= 0 and _JSON_ERROR_START.startswith(rest[start : start + len(_JSON_ERROR_START)])
        self._held = rest[start:] if may_be_error else ""
        return "".join(f"{_withdraw_retry(line)}\n" for line in lines) + rest.removesuffix(self._held)

    def finish(self) -> str:
        """Return what is left if the output ends within a line."""
        rest = self._held
        self._held = ""
        return _withdraw_retry(rest)


def _withdraw_retry(line: str) -> str:
    """Return the line, with `retry` false if it ends in an error of `--json`."""
    before, start, rest = line.partition(_JSON_ERROR_START)
    try:
        fields = json.loads(start + rest)["error"]
    except ValueError:
        return line
    return before + _format_json_error(fields | {"retry": False}) if isinstance(fields, dict) else line
