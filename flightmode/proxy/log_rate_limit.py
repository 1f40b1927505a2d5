"""Limits how many of the data path's events are logged.  Pure: the caller passes the time.

Anybody who can reach the port can cause any number of events.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from flightmode.model.text.printable import escape_unprintable

PER_MINUTE: Final = 10
"""The limit for lines of one kind.  The rest are counted, and the count is logged once a minute."""
_MINUTE_S: Final = 60.0
_LENGTH: Final = 200
"""The longest logged text.  A client can choose any name to ask for."""
_BY_STRANGERS: Final = frozenset({"login_refused", "pool_wait", "server_refused", "limit_of_time", "dropped"})

Line = tuple[str, dict[str, Any]]
"""A log line: its event, and its other fields."""


class LogRateLimiter:
    """Limits the log lines of each kind that clients can cause."""

    def __init__(self) -> None:
        self._since_s = float("-inf")
        self._told: Counter[str] = Counter()
        self._left_out: Counter[str] = Counter()

    def lines_to_log(self, kind: str, event: Mapping[str, Any], now_s: float) -> Iterator[Line]:
        """Yield any due summaries, and this event's line unless it is over the limit."""
        yield from self.due_summaries(now_s)
        if kind in _BY_STRANGERS and self._told[kind] >= PER_MINUTE:
            self._left_out[kind] += event.get("count", 1)
            return
        self._told[kind] += 1
        yield (kind.replace("_", " "), {name: _truncate_value(value) for name, value in event.items()})

    def due_summaries(self, now_s: float) -> Iterator[Line]:
        """Yield the counts of suppressed lines once their minute is over."""
        if now_s - self._since_s < _MINUTE_S:
            return
        for kind, count in self._left_out.items():
            yield f"{kind.replace('_', ' ')}: similar lines suppressed", {"count": count}
        self._since_s = now_s
        self._told.clear()
        self._left_out.clear()


def _truncate_value(value: Any) -> Any:
    if not isinstance(value, str):
        return value
    text = escape_unprintable(value)
    return text if len(text) <= _LENGTH else f"{text[:_LENGTH]}…"
