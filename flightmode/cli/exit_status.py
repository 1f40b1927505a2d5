"""Names the exit statuses that belong to no error, and keeps those of `flightmode run` apart."""

from collections.abc import Sequence
from typing import Final

DONE_IN_PART: Final = 3
"""The command did a part of its work, and has printed what is missing."""
RUN_FAILED: Final = 125
"""`env`, `timeout` and `docker run` use the same number for a failure of their own."""


class CommandExit(SystemExit):
    """Ends `flightmode run` with the status of the user's command."""


def choose_failure_status(words: Sequence[str], usual: int) -> int:
    """Return the exit status for a failure of our own in this command line."""
    return RUN_FAILED if list(words[:1]) == ["run"] else usual
