"""Keeps a flood of errors or events from filling the record.  Pure."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind
from flightmode.model.text.plural import format_count

_FIRST_S: Final = 10.0
_LONGEST_S: Final = 900.0
_MOST_SERIES: Final = 50
BURST: Final = 600
"""How many events of one kind are recorded at once.  After that, one for each `_REFILL_S`."""
_REFILL_S: Final = 60.0


@dataclass(slots=True)
class _Series:
    due_s: float
    every_s: float
    waiting: HistoryEvent | None = None


class ErrorAggregator:
    """Joins the repeats of an error.  The first is passed on at once, and the counts stay exact."""

    def __init__(self) -> None:
        self._series: dict[tuple[str, ...], _Series] = {}

    def add(self, error: HistoryEvent, now_s: float) -> None:
        """Count `error.count` errors."""
        key = error.kind, error.node, error.level, error.code
        if key not in self._series and len(self._series) >= _MOST_SERIES:
            error, key = replace(error, code=""), (*key[:-1], "")
        series = self._series.setdefault(key, _Series(now_s, _FIRST_S))
        if (first := series.waiting) is not None:
            lasted_s = max(error.wall_s - first.wall_s, first.lasted_s)
            error = replace(first, count=first.count + error.count, lasted_s=round(lasted_s, 3))
        series.waiting = error

    def flush_due(self, now_s: float) -> Iterator[HistoryEvent]:
        """Yield what has waited long enough.  The wait doubles while an error goes on."""
        for key, series in list(self._series.items()):
            if now_s < series.due_s:
                continue
            if series.waiting is None:
                del self._series[key]
                continue
            yield replace(series.waiting, text=_describe_error(series.waiting))
            self._series[key] = _Series(now_s + series.every_s, min(2 * series.every_s, _LONGEST_S))


def _describe_error(error: HistoryEvent) -> str:
    errors = format_count(error.count, "error") + (f" with SQLSTATE {error.code}" if error.code else "")
    if error.kind == HistoryEventKind.CLIENT_ERROR:
        return f"clients of the proxy on {error.node} got {errors}"
    return f"PostgreSQL on {error.node} logged {errors} ({error.level})"


class EventQuota:
    """Limits the events of each kind, and says how many it has left out."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._full_s: dict[str, float] = {}
        """When each kind may have a whole burst again."""
        self._left_out = Counter[str]()
        self._told_s = -_LONGEST_S

    def filter_events(self, events: Iterable[HistoryEvent], now_s: float, wall_s: float) -> Iterator[HistoryEvent]:
        """Yield the events that are within the quota."""
        for each in events:
            full_s = max(self._full_s.get(each.kind, now_s), now_s) + _REFILL_S
            if full_s - now_s <= (BURST + 0.5) * _REFILL_S:
                self._full_s[each.kind] = full_s
                yield each
            else:
                self._left_out[each.kind] += 1
        if self._left_out and now_s - self._told_s >= _LONGEST_S:
            count, kinds = self._left_out.total(), ", ".join(sorted(self._left_out))
            text = f"the record left out {format_count(count, 'event')} of a flood: {kinds}"
            self._left_out, self._told_s = Counter(), now_s
            yield HistoryEvent(wall_s, HistoryEventKind.RECORD, text, self._node, "flood", count=count)
