"""Everything that is said about one incident, for the terminal, JSON and the post-mortem."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, tzinfo
from typing import Final

from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind
from flightmode.parts.history.rules.customer_impact import CustomerImpact, measure_impact
from flightmode.parts.history.rules.detect_trouble_periods import TroubleKind, is_lead_taken_back
from flightmode.parts.history.rules.durations import format_duration
from flightmode.parts.history.rules.incident_phases import IncidentPhase, measure_phases
from flightmode.parts.history.rules.incident_triggers import describe_triggers
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.merge_records import MergedRecord
from flightmode.parts.history.rules.postmortem_prevention_advice import PreventiveCheck, list_preventive_checks
from flightmode.parts.history.rules.rank_incident_failures import may_lose_commits
from flightmode.parts.history.rules.timeline import TimelineLine, build_timeline, describe_record_gaps

_DEPLOY_S: Final = 3600.0
"""A deploy whose end nobody recorded explains no drain after this time."""


@dataclass(frozen=True, slots=True)
class IncidentSummary:
    """One incident in full.  Its texts may hold anything, so escape them."""

    incident: Incident
    impact: CustomerImpact
    trigger: tuple[str, ...]
    """A sentence for each failure, worst first."""
    outcome: tuple[str, ...]
    """What happened by itself, and what is still open.  The worst comes first."""
    timeline: tuple[TimelineLine, ...]
    phases: tuple[IncidentPhase, ...]
    earlier: tuple[tuple[str, PreventiveCheck], ...]
    gaps: tuple[str, ...]


def summarize_incident(
    merged: MergedRecord, incident: Incident, policy: Policy, answer_s: float, *, everything: bool = False
) -> IncidentSummary:
    """Describe the incident.  `phases` and `timeline` explain the other arguments."""
    return IncidentSummary(
        incident,
        measure_impact(merged, incident),
        describe_triggers(merged, incident),
        tuple(dict.fromkeys(_describe_outcome(merged, incident))),
        build_timeline(merged, incident, everything=everything),
        measure_phases(merged, incident, policy, answer_s),
        list_preventive_checks(incident),
        describe_record_gaps(merged, incident.from_s, incident.to_s),
    )


def add_day_and_time(lines: tuple[TimelineLine, ...], zone: tzinfo) -> Iterator[tuple[str, str, TimelineLine]]:
    """Yield each line with its day and its time.  The day is empty unless it has changed."""
    last = ""
    for line in lines:
        at = datetime.fromtimestamp(line.wall_s, zone)
        day = f"{at:%A %Y-%m-%d}, {at.tzname()}"
        yield "" if day == last else day, f"{at:%H:%M:%S}.{at.microsecond // 100_000}", line
        last = day


def _describe_new_primary(term: HistoryEvent) -> str:
    if is_lead_taken_back(term):
        return f"{term.previous} got the lead, but never served. {term.node} took it back."
    if may_lose_commits(term):
        return f"{term.node} became the primary. It may lack acknowledged commits: {term.text}."
    return f"{term.node} became the primary, with every acknowledged commit."


def _describe_outcome(merged: MergedRecord, incident: Incident) -> Iterator[str]:
    events = [each.event for each in merged.events_between(incident.from_s, incident.to_s)]
    terms = [each for each in events if each.kind == HistoryEventKind.TERM]
    for term in (each for each in terms if each.term_cause.kind == TermKind.RESTORED):
        yield f"{term.text[:1].upper()}{term.text[1:]}. Later commits are gone from the database."
    undone = {each.term - 1 for each in terms if is_lead_taken_back(each)}
    own = (each.event for each in incident.troubles if each.event is not None)
    changes = [each for each in own if each.kind == HistoryEventKind.TERM and each.term not in undone]
    yield from (_describe_new_primary(each) for each in changes if may_lose_commits(each))
    if len(changes) > 1 and not any(map(may_lose_commits, changes)):
        kept = f"None of the {len(changes)} failovers lost an acknowledged commit"
        yield f"{changes[-1].node} became the primary last. {kept}."
    else:
        yield from map(_describe_new_primary, changes)
    yield from _describe_open_troubles(incident)
    for event in events:
        if event.kind == HistoryEventKind.DECISION and event.code == "rejoin: rewind":
            yield f"{event.node} rewound its data, to follow the new primary."
        elif event.kind == HistoryEventKind.DECISION and event.code == "rejoin: clone":
            yield f"{event.node} copied the primary's data."
    if not incident.ongoing:
        yield f"It was over after {format_duration(incident.to_s - incident.from_s)}."
    if not incident.planned:
        yield from _describe_requests(merged, events)


def _describe_open_troubles(incident: Incident) -> Iterator[str]:
    ongoing = (each for each in incident.troubles if each.ongoing)
    for each in sorted(ongoing, key=lambda each: list(TroubleKind).index(each.sort)):
        if each.sort is TroubleKind.AWAY and each.event is not None:
            yield f"{each.event.node} is still away."
        elif each.sort is TroubleKind.ALARM and each.event is not None:
            yield f"Still open: {each.event.text.rstrip('.')} ({each.event.code})."
        elif each.sort in (TroubleKind.OUTAGE, TroubleKind.ERRORS):
            yield "Customers are still affected."
        elif each.sort is TroubleKind.UNKNOWN:
            yield "It is still unknown what customers get."


def _describe_requests(merged: MergedRecord, events: Sequence[HistoryEvent]) -> Iterator[str]:
    """Say what was asked for meanwhile.

    A command asks under the operator's name too, so the record can't tell that a person did it.
    """
    deploys = [each.event for each in merged.facts if each.event.kind == HistoryEventKind.DEPLOY]
    for entry in (each for each in events if each.kind == HistoryEventKind.AUDIT_ENTRY):
        before = [each for each in deploys if 0 <= entry.wall_s - each.wall_s <= _DEPLOY_S]
        if entry.code in ("drain", "undrain") and before and before[-1].level == "began":
            yield f"A {before[-1].code} ran meanwhile."
        else:
            yield f"Meanwhile, {entry.who} asked for: {entry.text}."
