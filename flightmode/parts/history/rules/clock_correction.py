"""Corrects the times of a node's record for the error of its clock.

The middle one of the nodes' clocks counts as right, so one wrong clock moves only its own times.
"""

from bisect import bisect_right
from collections.abc import Iterable
from statistics import median

from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind, RecordedClockOffset, VerdictSpan


class NodeClock:
    """The clock of one node, as that node has compared it with the others."""

    def __init__(self, node: str, offsets: Iterable[RecordedClockOffset], events: Iterable[HistoryEvent]) -> None:
        self._node = node
        self._peers: dict[str, list[RecordedClockOffset]] = {}
        for each in sorted(offsets, key=lambda each: each.wall_s):
            if each.node != node:
                self._peers.setdefault(each.node, []).append(each)
        self._steps = [e for e in events if e.kind == HistoryEventKind.CLOCK_STEP and e.node == node]

    @property
    def was_compared(self) -> bool:
        return bool(self._peers)

    def offsets_by_node_s(self, wall_s: float) -> dict[str, float]:
        """Return how far each node's clock was ahead when this one showed `wall_s`."""
        ahead = {name: self._offset_at_s(each, wall_s) for name, each in self._peers.items()}
        ahead[self._node] = 0.0
        middle_s = median(ahead.values())
        return {name: each - middle_s for name, each in ahead.items()}

    def correct_time(self, wall_s: float, by: str = "") -> float:
        """Return the right time for `wall_s`, which is by this clock or by that of node `by`."""
        errors = self.offsets_by_node_s(wall_s)
        return wall_s - errors.get(by, errors[self._node])

    def correct_span(self, span: VerdictSpan) -> VerdictSpan:
        """Return the span at its right time.

        A jump ends a span.  If one seems to lie within, an end is only on its wrong side.
        """
        from_s, to_s = self.correct_time(span.from_s), self.correct_time(span.to_s)
        if any(span.from_s <= each.wall_s <= span.to_s for each in self._steps):
            error_s = self.offsets_by_node_s((span.from_s + span.to_s) / 2)[self._node]
            from_s, to_s = span.from_s - error_s, span.to_s - error_s
        return VerdictSpan(from_s, to_s, span.customers)

    def _offset_at_s(self, offsets: list[RecordedClockOffset], wall_s: float) -> float:
        at = bisect_right(offsets, wall_s, key=lambda each: each.wall_s)
        last = offsets[max(at - 1, 0)]
        # A jump of this clock shows in the offsets only with the next comparison.
        jumped_s = sum(step.lasted_s * ((step.wall_s <= wall_s) - (step.wall_s <= last.wall_s)) for step in self._steps)
        return (last.ahead_s if abs(last.ahead_s) > last.error_s else 0.0) - jumped_s
