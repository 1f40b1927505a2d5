"""Reads from a worker's command on which queues it listens.  Pure."""

import re
import shlex
from typing import Final

from flightmode.parts.app.release_probe.facts import QueueFact

_RQ_FLAG: Final = (
    r"-[bsvq]+|-\w.+|--(burst|verbose|quiet|sentry-debug|traceback|\w+-color|(with|disable|skip)-.*|.*=.*)"
)
"""The options after which no value follows."""


def list_heard_queues(queue: QueueFact, command: str) -> list[str] | None:
    """Return the queues of one worker of RQ or Celery, or None if a variable or a file chooses them."""
    try:
        words = shlex.split(re.split(r"worker(?:-pool)?(?!\S)", command, maxsplit=1)[-1])
    except ValueError:
        return None
    if queue.library == "celery":
        lists = re.findall(r"(?<!\S)(?:-Q ?|--queues[ =])(\S+)", " ".join(words))
        names = [name for each in lists for name in each.split(",")]
    elif any(re.match(r"-c|--config", each) for each in words):
        return None
    else:
        values = {at + 1 for at, each in enumerate(words) if each.startswith("-") and not re.fullmatch(_RQ_FLAG, each)}
        names = [each for at, each in enumerate(words) if at not in values and not each.startswith("-")]
    return None if re.search(r"[$`]", "".join(names)) else names or queue.default_names
