"""Reads from a worker's command on which queues it listens.  Pure."""

import re
import shlex
from collections.abc import Collection, Sequence
from itertools import pairwise
from typing import Final

_RQ_FLAG: Final = (
    r"-[bdsvq]|-(?!ds$)\w.+|--(burst|verbose|quiet|sentry-debug|traceback|\w+-color|(with|disable|skip)-.*|.*=.*)"
)
"""The options after which no value follows."""
_START: Final = {"rq": r"\brq ?worker(?:-pool)?(?!\S)", "celery": r"\sworker(?!\S)"}


def list_heard_queues(
    library: str, command: str, default_names: Sequence[str], variables: Collection[str] = ()
) -> list[str] | None:
    """Return the queues of one worker of RQ or Celery, or None if a variable, a file or a script chooses them."""
    if library not in _START or not (start := re.search(_START[library], command)):
        return None
    try:
        words = shlex.split(re.sub(r"\s#.*", "", command[start.end() :]))
    except ValueError:
        return None
    excluded: list[str] = []
    if library == "celery":
        names = _list_values("-Q", "--queues", words)
        excluded = _list_values("-X", "--exclude-queues", words)
    else:
        names = _list_rq_arguments(words)
        has_file = "RQ_CONFIG" in variables or "RQ_CONFIG=" in command or _list_values("-c", "--config", words)
        if has_file and not names:
            return None
    if re.search(r"[$`]", "".join(names + excluded)):
        return None
    return [name for name in names or default_names if name not in excluded]


def _list_rq_arguments(words: list[str]) -> list[str]:
    """Return the words that are neither an option nor an option's value."""
    return [
        word
        for previous, word in pairwise(["", *words])
        if not word.startswith("-") and (not previous.startswith("-") or re.fullmatch(_RQ_FLAG, previous))
    ]


def _list_values(short: str, long: str, words: list[str]) -> list[str]:
    values = re.findall(rf"(?<!\S)(?:{short} ?|{long}[ =])(\S+)", " ".join(words))
    return [name for value in values for name in value.split(",")]
