"""What customers got at each moment, from the verdicts of all nodes.  It defines "down"."""

import math
from bisect import bisect_left
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Final

from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind, VerdictSpan
from flightmode.model.traffic.customer_verdict import CustomerVerdict

NOTABLE_S: Final = 1.0
"""A shorter unknown time is not worth a sentence.  The nodes' verdicts never meet exactly."""
_WORST_FIRST: Final = (
    CustomerVerdict.STOPPED,
    CustomerVerdict.HURT,
    CustomerVerdict.MAINTENANCE,
    CustomerVerdict.SERVED,
)
_NEAR_S: Final = 2.0
_LEARNS_S: Final = 1.0

_Vote = tuple[CustomerVerdict, bool]
"""A verdict, and whether it was measured."""


@dataclass(frozen=True, slots=True)
class ServicePeriod:
    """A time in which customers got the same."""

    from_s: float
    to_s: float
    customers: CustomerVerdict | None
    """None if no node recorded it."""

    def overlap_s(self, from_s: float, to_s: float) -> float:
        """Return how much of it lies between the two times."""
        return max(min(self.to_s, to_s) - max(self.from_s, from_s), 0.0)


def old_primary_silence_s(term: HistoryEvent) -> float | None:
    """Return how long the old primary had been silent when this term began, if that was why."""
    return term.term_cause.silent_s if term.kind == HistoryEventKind.TERM else None


def split_into_periods(
    spans: Iterable[VerdictSpan], events: Iterable[HistoryEvent], from_s: float, to_s: float
) -> tuple[ServicePeriod, ...]:
    """Divide the whole time from `from_s` to `to_s` into periods.

    The nodes that knew vote, and the worse verdict wins a tie.  A pause at a proxy and the silence
    before a failover overrule them, because the nodes learn of a failure only after it began.
    """
    changes: dict[float, Counter[_Vote]] = {from_s: Counter(), to_s: Counter()}
    recorded = list(spans)
    # etcd remembers failovers from before the record.  They must not pass for its beginning.
    first_s = min((each.from_s for each in recorded), default=math.inf)
    measured = (each for each in _list_measured_outages(recorded, list(events)) if each.to_s >= first_s)
    votes = [*((each, False) for each in recorded), *((each, True) for each in measured)]
    for span, is_measured in votes:
        begin_s, end_s = max(span.from_s, from_s), min(span.to_s, to_s)
        if begin_s < end_s:
            changes.setdefault(begin_s, Counter())[span.customers, is_measured] += 1
            changes.setdefault(end_s, Counter())[span.customers, is_measured] -= 1
    found: list[ServicePeriod] = []
    now = Counter[_Vote]()
    for begin_s, end_s in pairwise(sorted(changes)):
        now.update(changes[begin_s])
        verdict = _verdict_from_votes(now)
        is_same = bool(found) and found[-1].customers is verdict
        found.append(ServicePeriod(found.pop().from_s if is_same else begin_s, end_s, verdict))
    return tuple(found)


def seconds_by_verdict(found: Sequence[ServicePeriod], from_s: float, to_s: float) -> dict[CustomerVerdict, float]:
    """Return how long each verdict held.  Time that nobody recorded is `UNKNOWN`."""
    total = dict.fromkeys(CustomerVerdict, 0.0)
    for each in found:
        total[each.customers or CustomerVerdict.UNKNOWN] += each.overlap_s(from_s, to_s)
    return total


def _list_measured_outages(spans: Sequence[VerdictSpan], events: Sequence[HistoryEvent]) -> Iterator[VerdictSpan]:
    """Yield the silences and the pauses.

    If the nodes had a primary during a pause, only that proxy's clients have waited.
    """
    stops = [(each.from_s, each.to_s) for each in spans if each.customers is CustomerVerdict.STOPPED]
    stops += [(each.wall_s, each.wall_s) for each in events if each.kind == HistoryEventKind.TERM]
    stops.sort()
    reached = list(accumulate((to_s for _, to_s in stops), max, initial=-math.inf))
    for each in events:
        if each.kind == HistoryEventKind.PAUSE:
            to_s = each.wall_s + each.lasted_s
            is_stop = reached[bisect_left(stops, (to_s + _NEAR_S,))] >= each.wall_s - _NEAR_S
            yield VerdictSpan(each.wall_s, to_s, CustomerVerdict.STOPPED if is_stop else CustomerVerdict.HURT)
        elif (silent_s := old_primary_silence_s(each)) is not None:
            # The nodes learn of the term a moment later, and say "served" until then.
            seen = (e.from_s for e in spans if e.customers is CustomerVerdict.STOPPED and e.to_s > each.wall_s)
            late_s = min(seen, default=math.inf) - each.wall_s
            to_s = each.wall_s + (late_s if 0 < late_s <= _LEARNS_S else 0.0)
            yield VerdictSpan(each.wall_s - silent_s, to_s, CustomerVerdict.STOPPED)


def _verdict_from_votes(votes: Counter[_Vote]) -> CustomerVerdict | None:
    for each in _WORST_FIRST:
        if votes[each, True]:
            return each
    most = max(_WORST_FIRST, key=lambda each: votes[each, False])
    if votes[most, False]:
        return most
    return CustomerVerdict.UNKNOWN if votes[CustomerVerdict.UNKNOWN, False] else None
