"""The phases of an incident: how long each took, beside how long it should take."""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind
from flightmode.parts.history.rules.detect_trouble_periods import Trouble, TroubleKind
from flightmode.parts.history.rules.incidents import Incident
from flightmode.parts.history.rules.merge_records import MergedRecord
from flightmode.parts.history.rules.rank_incident_failures import join_repeats, was_replaced_while_away
from flightmode.parts.history.rules.up_down_periods import old_primary_silence_s

_STEP_S: Final = 1.0
"""What an election, a promotion or a proxy's change of server may take."""
_REJOIN_S: Final = 60.0
_ALERT_S: Final = 60.0
_NEAR_S: Final = 1.0
_OPEN: Final = ("leading: admit", "leading: prepare", "leading: serve")
"""A promoted standby is open at once, so it never decides to admit clients."""


@dataclass(frozen=True, slots=True)
class IncidentPhase:
    """One step from the failure to the repair."""

    name: str
    took_s: float | None
    """None if its end was not recorded."""
    expected_s: float | None
    """The longest time that is normal.  None if Flightmode has no influence on it."""

    @property
    def is_slow(self) -> bool:
        return self.took_s is not None and self.took_s > (self.expected_s or math.inf)


def measure_phases(
    merged: MergedRecord, incident: Incident, policy: Policy, answer_s: float
) -> tuple[IncidentPhase, ...]:
    """Return the phases.  `answer_s` is how long a person has to acknowledge an alarm."""
    events = [each.event for each in merged.events_between(incident.from_s, incident.to_s + _REJOIN_S)]
    found: list[IncidentPhase] = []
    for each in incident.troubles:
        if each.sort in (TroubleKind.FAILOVER, TroubleKind.SWITCHOVER) and each.event is not None:
            found += _failover_phases(each, each.event, incident, events, policy)
            found += _recovery_phases(each, each.event, incident, events)
    found += _alarm_phases(incident, events, answer_s)
    return tuple(found)


def find_primary_open_event(term: HistoryEvent, events: Iterable[HistoryEvent]) -> HistoryEvent | None:
    """Return the first decision in which the primary of a term was open to clients."""
    own = (each for each in events if (each.node, each.term) == (term.node, term.term))
    return next((each for each in own if each.code in _OPEN), None)


def _failover_phases(
    change: Trouble, term: HistoryEvent, incident: Incident, events: Sequence[HistoryEvent], policy: Policy
) -> Iterator[IncidentPhase]:
    stops = (each for each in incident.troubles if each.sort is TroubleKind.OUTAGE)
    stop = next((e for e in stops if e.from_s - _NEAR_S <= term.wall_s <= e.to_s + _NEAR_S), None)
    took_s = term.wall_s - min(change.from_s, (stop or change).from_s)
    if change.sort is TroubleKind.SWITCHOVER:
        name, waits_s = f"Stop {term.previous}, and hand over", policy.settle_s
    else:
        name, waits_s = f"Notice the failure of {term.previous}, and elect {term.node}", 0.0
    if old_primary_silence_s(term) is not None:
        is_fast = term.term_cause.kind == TermKind.HOST_LOST
        waits_s = policy.suspect_after_s if is_fast else policy.ttl_s
    if took_s > 0:
        yield IncidentPhase(name, took_s, waits_s + _STEP_S)
    opened = find_primary_open_event(term, events)
    opened_s = None if opened is None else opened.wall_s
    promote = f"Promote {term.node}, and open it to clients"
    yield IncidentPhase(promote, None if opened_s is None else opened_s - term.wall_s, _STEP_S)
    if stop is not None and opened_s is not None:
        took = None if stop.ongoing else max(stop.to_s - opened_s, 0.0)
        yield IncidentPhase("Serve customers again", took, _STEP_S)


def _recovery_phases(
    change: Trouble, term: HistoryEvent, incident: Incident, events: Sequence[HistoryEvent]
) -> Iterator[IncidentPhase]:
    since_s = term.wall_s
    away = [
        each
        for each in join_repeats(incident.troubles)
        if each.sort is TroubleKind.AWAY and was_replaced_while_away(each, change)
    ]
    if away:
        is_away = any(each.ongoing for each in away)
        since_s = max(each.to_s for each in away)
        yield IncidentPhase(f"{term.previous} comes back", None if is_away else since_s - term.wall_s, None)
        if is_away:
            return
    syncs = (e for e in events if (e.kind, e.code, e.term) == (HistoryEventKind.MODE, "sync", term.term))
    took_s = next((max(each.wall_s - since_s, 0.0) for each in syncs), None)
    yield IncidentPhase("Get a standby that can take over", took_s, _REJOIN_S)


def _alarm_phases(incident: Incident, events: Sequence[HistoryEvent], answer_s: float) -> Iterator[IncidentPhase]:
    alarms = (each.event for each in incident.troubles if each.sort is TroubleKind.ALARM)
    alarm = next((each for each in alarms if each and each.kind == HistoryEventKind.ALERT), None)
    if alarm is None:
        return
    own = [each for each in events if each.id == alarm.id]
    sent_s = next((each.wall_s for each in own if each.kind == HistoryEventKind.ALERT_SENT), None)
    acked_s = next((each.wall_s for each in own if each.kind == HistoryEventKind.ALERT_ACKNOWLEDGED), None)
    yield IncidentPhase("Raise the alarm", alarm.wall_s - incident.from_s, None)
    yield IncidentPhase("Reach a person", None if sent_s is None else sent_s - alarm.wall_s, _ALERT_S)
    if sent_s is not None:
        yield IncidentPhase("A person answers", None if acked_s is None else acked_s - sent_s, answer_s)
