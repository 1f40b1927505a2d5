"""Turns the verdicts of the news into spans that never overlap.  Pure."""

from collections.abc import Iterator, Sequence

from flightmode.model.monitoring.history_feed_messages import VERDICTS_S
from flightmode.model.monitoring.history_record import VerdictSpan
from flightmode.model.traffic.customer_verdict import CustomerVerdict


class VerdictSpans:
    """Remembers up to when the verdict is recorded."""

    def __init__(self, now_s: float, wall_s: float) -> None:
        self._now_s, self._wall_s = now_s, wall_s

    def shift_for_clock_jump(self, by_s: float) -> None:
        """Follow a jump of the wall clock, so that the jump counts as no time."""
        self._wall_s += by_s

    def take_spans_until(
        self, now_s: float, wall_s: float, verdicts: Sequence[tuple[float, CustomerVerdict]]
    ) -> Iterator[VerdictSpan]:
        """Yield the spans since the last call.  The time before the first verdict is unknown."""
        from_s, current = self._wall_s, CustomerVerdict.UNKNOWN
        if now_s - self._now_s > VERDICTS_S:
            # The machine was suspended, or this process stood still.
            from_s = wall_s
        self._now_s, self._wall_s = now_s, max(wall_s, from_s)
        for ago_s, following in (*verdicts, (0.0, current)):
            to_s = wall_s - max(ago_s, 0.0)
            if to_s > from_s:
                yield VerdictSpan(from_s, to_s, current)
                from_s = to_s
            current = following
