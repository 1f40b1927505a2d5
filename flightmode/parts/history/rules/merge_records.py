"""Merges the records of several nodes: one clock, each fact once, and causes before effects."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final

from flightmode.model.monitoring.history_record import (
    HistoryEvent,
    HistoryEventKind,
    HistoryPage,
    TrafficCount,
    VerdictSpan,
)
from flightmode.parts.history.rules.clock_correction import NodeClock
from flightmode.parts.history.rules.up_down_periods import ServicePeriod, split_into_periods

_SAME_S: Final = 30.0
"""Two nodes that notice the same change within this time have seen one fact."""
_MOVED_S: Final = 600.0
_OBSERVED: Final = (
    HistoryEventKind.NODE,
    HistoryEventKind.MODE,
    HistoryEventKind.FINDING,
    HistoryEventKind.FINDING_GONE,
    HistoryEventKind.CLIENT_ERROR,
)
"""Each node notices these by itself, so their keys differ."""
_FOLLOWS: Final[Mapping[str, str]] = {
    HistoryEventKind.ALERT_SENT: HistoryEventKind.ALERT,
    HistoryEventKind.ALERT_ACKNOWLEDGED: HistoryEventKind.ALERT,
    HistoryEventKind.ALERT_RESOLVED: HistoryEventKind.ALERT,
    HistoryEventKind.DRILL_ENDED: HistoryEventKind.DRILL,
}


@dataclass(frozen=True, slots=True)
class MergedEvent:
    """An event, and the nodes that have recorded it."""

    event: HistoryEvent
    sources: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NodeRecord:
    """One node's whole record, with corrected times."""

    node: str
    clock: NodeClock
    events: tuple[HistoryEvent, ...]
    spans: tuple[VerdictSpan, ...]
    counts: tuple[TrafficCount, ...]


@dataclass(frozen=True, slots=True)
class MergedRecord:
    """All that is known about a time."""

    from_s: float
    to_s: float
    records: tuple[NodeRecord, ...]
    absent: Mapping[str, str]
    """The nodes whose records are missing, each with the reason."""
    facts: tuple[MergedEvent, ...]
    """Oldest first."""
    periods: tuple[ServicePeriod, ...]
    """They cover the whole time."""

    def events_between(self, from_s: float, to_s: float) -> list[MergedEvent]:
        return [each for each in self.facts if from_s <= each.event.wall_s <= to_s]


def merge_records(
    pages: Sequence[HistoryPage], from_s: float, to_s: float, absent: Mapping[str, str] = MappingProxyType({})
) -> MergedRecord:
    """Merge what the nodes have answered about that time.  A node may have several pages."""
    names = sorted({each.node for each in pages})
    records = tuple(_join_node_pages(name, [p for p in pages if p.node == name]) for name in names)
    facts = _sort_causes_first(_deduplicate_events(records))
    spans = (span for each in records for span in each.spans)
    found = split_into_periods(spans, (each.event for each in facts), from_s, to_s)
    return MergedRecord(from_s, to_s, records, absent, facts, found)


def _join_node_pages(node: str, pages: Sequence[HistoryPage]) -> NodeRecord:
    events = list(dict.fromkeys(each for page in pages for each in page.events))
    clock = NodeClock(node, (each for page in pages for each in page.offsets), events)
    right = clock.correct_time
    moved = (replace(each, wall_s=right(each.wall_s, each.clock)) for each in events)
    # A span that still grows may be on two pages, and must not vote twice.
    spans = {each.from_s: each for page in pages for each in page.spans}.values()
    counts = dict.fromkeys(each for page in pages for each in page.counts)
    return NodeRecord(
        node,
        clock,
        tuple(sorted(moved, key=lambda each: each.wall_s)),
        tuple(map(clock.correct_span, spans)),
        tuple(replace(e, from_s=right(e.from_s), to_s=right(e.to_s)) for e in counts),
    )


def _deduplicate_events(records: Sequence[NodeRecord]) -> list[MergedEvent]:
    """Return each fact once, at the time when the first node saw it."""
    seen = [(event, each.node) for each in records for event in each.events]
    facts: list[MergedEvent] = []
    by_key: dict[tuple[str, str], int] = {}
    alike: dict[tuple[object, ...], list[int]] = {}
    for event, source in sorted(seen, key=lambda each: each[0].wall_s):
        at = by_key.get((event.kind, event.key)) if event.key else None
        same = alike.setdefault((event.kind, event.node, event.code, event.term, event.id), [])
        same[:] = (each for each in same if event.wall_s - facts[each].event.wall_s <= _SAME_S)
        if at is None and (not event.key or event.kind in _OBSERVED):
            at = next((each for each in reversed(same) if source not in facts[each].sources), None)
        if at is None:
            by_key[event.kind, event.key] = len(facts)
            same.append(len(facts))
            facts.append(MergedEvent(event, (source,)))
        else:
            facts[at] = replace(facts[at], sources=tuple(sorted({*facts[at].sources, source})))
    return facts


def _sort_causes_first(facts: Sequence[MergedEvent]) -> tuple[MergedEvent, ...]:
    """Move each effect behind its cause, where the clocks were not corrected well enough.

    A term follows the one before it, and whatever was done in a term follows its start.  A cluster
    that is rebuilt counts its terms from 1 again, so nothing is moved far.
    """
    began_s: dict[tuple[str, object], float] = {}

    def behind(wall_s: float, *causes: tuple[str, object]) -> float:
        causes_s = (began_s.get(each, wall_s) for each in causes)
        return max([wall_s, *(each for each in causes_s if each - wall_s <= _MOVED_S)])

    before = -1
    terms = (each.event for each in facts if each.event.kind == HistoryEventKind.TERM)
    for term in sorted(terms, key=lambda each: each.term):
        began_s[HistoryEventKind.TERM, term.term], before = (
            behind(term.wall_s, (HistoryEventKind.TERM, before)),
            term.term,
        )
    for event in (each.event for each in facts):
        if event.kind in (HistoryEventKind.ALERT, HistoryEventKind.DRILL):
            began_s.setdefault((event.kind, event.id), event.wall_s)
    placed = []
    for fact in facts:
        event = fact.event
        causes = ((HistoryEventKind.TERM, event.term), (_FOLLOWS.get(event.kind, ""), event.id))
        placed.append(replace(fact, event=replace(event, wall_s=behind(event.wall_s, *causes))))
    return tuple(sorted(placed, key=_sort_key))


def _sort_key(fact: MergedEvent) -> tuple[float, int, bool]:
    event = fact.event
    return (
        event.wall_s,
        event.term,
        event.kind not in (HistoryEventKind.TERM, HistoryEventKind.ALERT, HistoryEventKind.DRILL),
    )
