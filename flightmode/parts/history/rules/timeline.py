"""The story of one incident, line by line, and what is missing from it."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import tzinfo
from typing import Final

from flightmode.backup.times import told
from flightmode.model.customers import Verdict
from flightmode.model.plural import counted
from flightmode.model.record import KEPT_DAYS, Event, Kind
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.merge import Fact, Merged
from flightmode.parts.history.rules.periods import NOTABLE_S, Period, periods, seconds_of, silence_s
from flightmode.parts.history.rules.phases import opening
from flightmode.parts.history.rules.sentences import Tone, sentence
from flightmode.parts.history.rules.troubles import (
    FRESH_S,
    OF_A_FAILOVER,
    SILENT,
    Sort,
    installed_s,
    is_change,
)

BEFORE_S: Final = 900.0
"""How long before an incident its timeline shows deploys, requests and jumps of clocks."""
_AROUND_S: Final = 5.0
_REPEATS_S: Final = 60.0
_OFF_S: Final = 0.25
_SHOWN_BEFORE: Final = (Kind.DEPLOY, Kind.DEED, Kind.CLOCK_STEP)
_REPEAT: Final = (Kind.DECISION, Kind.POSTGRES_ERROR, Kind.CLIENT_ERROR)
_CUSTOMERS: Final = {
    Verdict.STOPPED: ("Writes stopped.", Tone.BAD),
    Verdict.HURT: ("Some requests failed or hung.", Tone.BAD),
    Verdict.MAINTENANCE: ("Customers got the maintenance page.", Tone.PLAIN),
    Verdict.UNKNOWN: ("For {} it is unknown what customers got.", Tone.UNKNOWN),
    None: ("No node recorded the next {}: what happened then is unknown.", Tone.UNKNOWN),
}


@dataclass(frozen=True, slots=True)
class Line:
    """One line of a timeline.  Its text may hold anything, so escape it."""

    wall_s: float
    text: str
    sources: tuple[str, ...]
    """The nodes that have recorded it."""
    tone: Tone = Tone.PLAIN
    kind: str = "customers"
    """The `Kind` of its event, if it has one."""


def timeline(merged: Merged, incident: Incident, *, everything: bool = False) -> tuple[Line, ...]:
    """Return the story, oldest first.  `everything` adds each decision and each finding."""
    from_s, to_s = incident.from_s - _AROUND_S, incident.to_s + _AROUND_S
    facts = merged.between(from_s, to_s)
    before = [] if incident.planned else merged.between(incident.from_s - BEFORE_S, from_s)
    facts = [*(e for e in before if e.event.kind in _SHOWN_BEFORE and e not in facts), *facts]
    facts = [each for each in facts if not _is_other_drill(each.event, incident)]
    found = [*_last_signs(facts), *_openings(facts), *_of_facts(merged, facts, everything)]
    found += _of_customers(merged, incident)
    return tuple(sorted(found, key=lambda each: each.wall_s))


def _is_other_drill(event: Event, incident: Incident) -> bool:
    """Whether it is about the drill before or after this one.  They follow without a gap."""
    own = [each.event.id for each in incident.troubles if each.sort is Sort.DRILL and each.event]
    return bool(own) and event.kind in (Kind.DRILL, Kind.DRILL_ENDED) and event.id not in own


def _last_signs(facts: Iterable[Fact]) -> Iterator[Line]:
    for each in facts:
        if (silent_s := silence_s(each.event)) is not None:
            text = f"The primary {each.event.previous} gave its last sign of life."
            yield Line(each.event.wall_s - silent_s, text, each.sources, Tone.BAD, Kind.NODE)


def _openings(facts: Sequence[Fact]) -> Iterator[Line]:
    """Yield when each new primary opened, unless that decision has its own sentence."""
    events = [each.event for each in facts]
    for term in filter(is_change, events):
        if (first := opening(term, events)) is not None and sentence(first) is None:
            text = f"{first.node} opened to clients as the primary."
            yield Line(first.wall_s, text, (first.node,), kind=Kind.DECISION)


def _of_facts(merged: Merged, facts: Sequence[Fact], everything: bool) -> Iterator[Line]:
    silent, has_change = set[str](), any(is_change(each.event) for each in facts)
    for fact, lasted_s in (
        [(each, 0.0) for each in facts] if everything else _without_repeats(facts)
    ):
        event = fact.event
        said = sentence(event, everything=everything)
        if event.kind == Kind.NODE and event.code == SILENT:
            silent.add(event.node)
            said = None if _is_before_failover(event, facts) else said
        elif event.kind == Kind.NODE and event.node in silent:
            silent.remove(event.node)
            said = f"{event.node} was back.", Tone.GOOD
        if said is not None and (everything or not _is_detail(merged, fact, has_change)):
            repeated = f" That went on for {format_duration(lasted_s)}." if lasted_s >= 1 else ""
            yield Line(event.wall_s, said[0] + repeated, fact.sources, said[1], event.kind)


def _is_before_failover(silence: Event, facts: Iterable[Fact]) -> bool:
    """Whether the line on the primary's last sign of life says the same."""
    return any(
        term.previous == silence.node and abs(term.wall_s - silent_s - silence.wall_s) < _AROUND_S
        for term in (each.event for each in facts)
        if (silent_s := silence_s(term)) is not None
    )


def _is_detail(merged: Merged, fact: Fact, has_change: bool) -> bool:
    """Whether it is a finding that other lines say too, or that was gone within seconds.

    An agent that has just started takes the primary for silent, until it sees a sign of life.
    """
    event = fact.event
    if event.kind not in (Kind.FINDING, Kind.FINDING_GONE):
        return False
    begins = event.kind == Kind.FINDING
    other = Kind.FINDING_GONE if begins else Kind.FINDING
    from_s = event.wall_s if begins else event.wall_s - 2 * _AROUND_S
    near = (each.event for each in merged.between(from_s, from_s + 2 * _AROUND_S))
    is_brief = any((e.kind, e.code, e.node) == (other, event.code, event.node) for e in near)
    lately = (each.event for each in merged.between(event.wall_s - _AROUND_S, event.wall_s))
    started = {each.node for each in lately if (each.kind, each.code) == (Kind.START, "agent")}
    counts = event.hurts and not started.issuperset(fact.sources)
    return (has_change and event.code in OF_A_FAILOVER) or (is_brief and not counts)


def _of_customers(merged: Merged, incident: Incident) -> Iterator[Line]:
    left_s, told = None, Verdict.SERVED
    for each in merged.periods:
        to_s = incident.to_s + (0.0 if left_s is None else NOTABLE_S)
        if not incident.from_s <= each.from_s <= to_s or _is_unwritten(merged, each):
            continue
        verdict = each.customers or Verdict.UNKNOWN
        if each.to_s - each.from_s < NOTABLE_S if verdict is Verdict.UNKNOWN else verdict is told:
            continue
        told = verdict
        sources = tuple(
            record.node
            for record in merged.records
            if any(each.within_s(span.from_s, span.to_s) for span in record.spans)
        )
        if each.customers is not Verdict.SERVED:
            left_s = each.from_s if left_s is None else left_s
            text, tone = _CUSTOMERS[each.customers]
            yield Line(
                each.from_s, text.format(format_duration(each.to_s - each.from_s)), sources, tone
            )
        elif left_s is not None:
            text = f"Customers were served again, after {format_duration(each.from_s - left_s)}."
            yield Line(each.from_s, text, sources, Tone.GOOD)
            left_s = None


def _is_unwritten(merged: Merged, period: Period) -> bool:
    """Whether it is only the last seconds, which the nodes have not yet written."""
    return period.customers is None and merged.to_s - period.from_s <= FRESH_S


def _without_repeats(facts: Iterable[Fact]) -> list[tuple[Fact, float]]:
    """Join the repeats of a step or an error.  Return each fact, and for how long it repeated."""
    kept: list[tuple[Fact, float]] = []
    series: dict[tuple[object, ...], int] = {}
    for fact in facts:
        event = fact.event
        same = event.kind, event.node, event.code, event.term, event.did
        at = series.get(same)
        if at is not None and event.kind in _REPEAT:
            first, lasted_s = kept[at]
            since_s = event.wall_s - first.event.wall_s
            if since_s - lasted_s <= _REPEATS_S:
                joined = replace(first.event, count=first.event.count + event.count)
                kept[at] = replace(first, event=joined), since_s
                continue
        series[same] = len(kept)
        kept.append((fact, 0.0))
    return kept


def gaps(merged: Merged, from_s: float, to_s: float) -> tuple[str, ...]:
    """Return what limits the knowledge of that time: missing records, and wrong clocks."""
    said = list(absences(merged.absent))
    errors_s: dict[str, float] = {}
    for record in merged.records:
        own = periods(record.spans, (), from_s, to_s)
        lacks = [e for e in own if e.customers is None and not _is_unwritten(merged, e)]
        lacks_s = sum(each.to_s - each.from_s for each in lacks)
        if own and own[0].customers is None and len(own) == 1:
            said.append(f"{record.node} has no record of this time.")
        elif lacks_s >= 1:
            said.append(f"{record.node} has no record of {format_duration(lacks_s)} of this time.")
        if record.events and not record.clock.was_compared:
            said.append(f"The clock of {record.node} was not compared, so its times may be off.")
        errors_s |= record.clock.errors_s(from_s) if record.clock.was_compared else {}
    for node, error_s in sorted(errors_s.items()):
        if abs(error_s) >= _OFF_S:
            off = f"{format_duration(abs(error_s))} {'ahead' if error_s > 0 else 'behind'}"
            said.append(f"The clock of {node} was {off}. Its times are corrected.")
    return tuple(said)


def absences(absent: Mapping[str, str]) -> Iterator[str]:
    """Say for each node why its record is missing."""
    for node, why in sorted(absent.items()):
        yield f"What only {node} has recorded is unknown: {why}."


def coverage(
    merged: Merged, zone: tzinfo, around: tuple[float, float] | None = None
) -> Iterator[str]:
    """Say how much of a time is unknown, so that nobody takes it for a time without trouble."""
    yield from absences(merged.absent)
    known = [each for each in merged.periods if each.customers is not None]
    if not known:
        yield "The nodes have recorded nothing yet, so what happened is unknown."
        return
    from_s, to_s = around or (merged.from_s, merged.to_s)
    if known[0].from_s > max(from_s, merged.from_s) + FRESH_S:
        yield f"The record begins on {told(known[0].from_s, zone)}. What came before is unknown."
    elif from_s < merged.from_s:
        yield f"The nodes keep {counted(KEPT_DAYS, 'day')}. What came before is unknown."
    written = [each for each in merged.periods if not _is_unwritten(merged, each)]
    unknown_s = seconds_of(written, max(from_s, installed_s(merged)), to_s)[Verdict.UNKNOWN]
    if unknown_s >= 1:
        yield f"For {format_duration(unknown_s)} of this time it is unknown what customers got."
