"""Merges the records of several nodes: one clock, each fact once, and causes before effects."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from types import MappingProxyType
from typing import Final

from flightmode.model.record import Count, Event, Kind, Record, Span
from flightmode.parts.history.rules.clocks import Clock
from flightmode.parts.history.rules.periods import Period, periods

_SAME_S: Final = 30.0
"""Two nodes that notice the same change within this time have seen one fact."""
_MOVED_S: Final = 600.0
_OBSERVED: Final = (Kind.NODE, Kind.MODE, Kind.FINDING, Kind.FINDING_GONE, Kind.CLIENT_ERROR)
"""Each node notices these by itself, so their keys differ."""
_FOLLOWS: Final[Mapping[str, str]] = {
    Kind.ALERT_SENT: Kind.ALERT,
    Kind.ALERT_ACKNOWLEDGED: Kind.ALERT,
    Kind.ALERT_RESOLVED: Kind.ALERT,
    Kind.DRILL_ENDED: Kind.DRILL,
}


@dataclass(frozen=True, slots=True)
class Fact:
    """An event, and the nodes that have recorded it."""

    event: Event
    sources: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class NodeRecord:
    """One node's whole record, with corrected times."""

    node: str
    clock: Clock
    events: tuple[Event, ...]
    spans: tuple[Span, ...]
    counts: tuple[Count, ...]


@dataclass(frozen=True, slots=True)
class Merged:
    """All that is known about a time."""

    from_s: float
    to_s: float
    records: tuple[NodeRecord, ...]
    absent: Mapping[str, str]
    """The nodes whose records are missing, each with the reason."""
    facts: tuple[Fact, ...]
    """Oldest first."""
    periods: tuple[Period, ...]
    """They cover the whole time."""

    def between(self, from_s: float, to_s: float) -> list[Fact]:
        return [each for each in self.facts if from_s <= each.event.wall_s <= to_s]


def merge(
    pages: Sequence[Record],
    from_s: float,
    to_s: float,
    absent: Mapping[str, str] = MappingProxyType({}),
) -> Merged:
    """Merge what the nodes have answered about that time.  A node may have several pages."""
    names = sorted({each.node for each in pages})
    records = tuple(_joined(name, [p for p in pages if p.node == name]) for name in names)
    facts = _causes_first(_once(records))
    spans = (span for each in records for span in each.spans)
    found = periods(spans, (each.event for each in facts), from_s, to_s)
    return Merged(from_s, to_s, records, absent, facts, found)


def _joined(node: str, pages: Sequence[Record]) -> NodeRecord:
    events = list(dict.fromkeys(each for page in pages for each in page.events))
    clock = Clock(node, (each for page in pages for each in page.offsets), events)
    right = clock.corrected
    moved = (replace(each, wall_s=right(each.wall_s, each.clock)) for each in events)
    # A span that still grows may be on two pages, and must not vote twice.
    spans = {each.from_s: each for page in pages for each in page.spans}.values()
    counts = dict.fromkeys(each for page in pages for each in page.counts)
    return NodeRecord(
        node,
        clock,
        tuple(sorted(moved, key=lambda each: each.wall_s)),
        tuple(map(clock.corrected_span, spans)),
        tuple(replace(e, from_s=right(e.from_s), to_s=right(e.to_s)) for e in counts),
    )


def _once(records: Sequence[NodeRecord]) -> list[Fact]:
    """Return each fact once, at the time when the first node saw it."""
    seen = [(event, each.node) for each in records for event in each.events]
    facts: list[Fact] = []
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
            facts.append(Fact(event, (source,)))
        else:
            facts[at] = replace(facts[at], sources=tuple(sorted({*facts[at].sources, source})))
    return facts


def _causes_first(facts: Sequence[Fact]) -> tuple[Fact, ...]:
    """Move each effect behind its cause, where the clocks were not corrected well enough.

    A term follows the one before it, and whatever was done in a term follows its start.  A cluster
    that is rebuilt counts its terms from 1 again, so nothing is moved far.
    """
    began_s: dict[tuple[str, object], float] = {}

    def behind(wall_s: float, *causes: tuple[str, object]) -> float:
        causes_s = (began_s.get(each, wall_s) for each in causes)
        return max([wall_s, *(each for each in causes_s if each - wall_s <= _MOVED_S)])

    before = -1
    terms = (each.event for each in facts if each.event.kind == Kind.TERM)
    for term in sorted(terms, key=lambda each: each.term):
        began_s[Kind.TERM, term.term], before = behind(term.wall_s, (Kind.TERM, before)), term.term
    for event in (each.event for each in facts):
        if event.kind in (Kind.ALERT, Kind.DRILL):
            began_s.setdefault((event.kind, event.id), event.wall_s)
    placed = []
    for fact in facts:
        event = fact.event
        causes = ((Kind.TERM, event.term), (_FOLLOWS.get(event.kind, ""), event.id))
        placed.append(replace(fact, event=replace(event, wall_s=behind(event.wall_s, *causes))))
    return tuple(sorted(placed, key=_order))


def _order(fact: Fact) -> tuple[float, int, bool]:
    event = fact.event
    return event.wall_s, event.term, event.kind not in (Kind.TERM, Kind.ALERT, Kind.DRILL)
