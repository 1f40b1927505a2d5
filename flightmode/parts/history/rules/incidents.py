"""Groups troubles into incidents, and tells drills and switchovers from real ones."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from flightmode.model.drills.drill import NEW_LEADER, SETTLE_S, WITH_FAULT, DrillVerdict
from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind
from flightmode.model.text.plural import format_count
from flightmode.parts.history.rules.detect_trouble_periods import (
    Trouble,
    TroubleKind,
    find_troubles,
    is_lead_taken_back,
)
from flightmode.parts.history.rules.merge_records import MergedRecord
from flightmode.parts.history.rules.rank_incident_failures import BLINK_S, IncidentFailure, rank_failures

QUIET_S: Final = 120.0
"""Troubles that are further apart are two incidents."""
_ATTRACTS_S: Final = 600.0
"""An alarm may last for days.  A trouble that begins later than this is an incident of its own."""
_SWITCHOVER_S: Final = 15.0
_DRILL_S: Final = 900.0
"""A drill whose end nobody recorded explains nothing after this time."""
_TAKE_A_NODE: Final = ("host", "link", "standby", "witness")
_LASTING: Final = (TroubleKind.AWAY, TroubleKind.ALARM)


@dataclass(frozen=True, slots=True)
class Incident:
    """A stretch of trouble."""

    id: str
    """Its start in UTC, like 20261221T020307Z."""
    kind: TroubleKind
    title: str
    from_s: float
    to_s: float
    ongoing: bool
    planned: bool
    """Whether a person or the schedule asked for it.  A drill that has failed is not planned."""
    troubles: tuple[Trouble, ...]
    worst: Trouble
    """The one that gives the title.  It need not be the first, nor of the incident's `kind`."""


@dataclass(frozen=True, slots=True)
class _PlannedDisruption:
    """A drill or a switchover, and the time in which it explains trouble."""

    trouble: Trouble
    from_s: float
    to_s: float
    ended: HistoryEvent | None = None
    failover: Trouble | None = None
    """The one failover that a drill has caused."""

    def explains_trouble(self, other: Trouble) -> bool:
        if other.to_s > self.to_s + SETTLE_S or (other.sort is TroubleKind.UNKNOWN and not other.is_blind):
            return False
        if other.sort in (TroubleKind.FAILOVER, TroubleKind.SWITCHOVER):
            return other is self.trouble or other is self.failover
        if other.sort is TroubleKind.AWAY:
            own, event = self.trouble.event, other.event
            if not (own and event and own.code in _TAKE_A_NODE and own.node == event.node):
                return False
        # The proxies' reports keep an alarm up for a minute after its cause.
        late_s = SETTLE_S if other.sort is TroubleKind.ALARM else 0.0
        return self.from_s <= other.from_s <= self.to_s + late_s

    def has_later_real_failover(self, other: Trouble, failovers: Sequence[Trouble]) -> bool:
        """Whether a real failover began after this plan, and before the other trouble's end."""
        began_s = self.trouble.from_s
        return other.sort not in (TroubleKind.SWITCHOVER, TroubleKind.FAILOVER) and any(
            began_s < each.from_s <= other.to_s for each in failovers
        )


def find_incidents(merged: MergedRecord) -> tuple[Incident, ...]:
    """Return the incidents, oldest first."""
    every = find_troubles(merged)
    switchovers = [
        _PlannedDisruption(each, each.from_s - _SWITCHOVER_S, each.to_s + _SWITCHOVER_S)
        for each in every
        if each.sort is TroubleKind.SWITCHOVER
    ]
    plans = sorted((*switchovers, *_find_drills(merged, every)), key=lambda each: -each.from_s)
    explained: dict[_PlannedDisruption, list[Trouble]] = {each: [each.trouble] for each in plans}
    failovers = (each for each in every if each.sort is TroubleKind.FAILOVER)
    unplanned = [each for each in failovers if not any(plan.explains_trouble(each) for plan in plans)]
    real = []
    for trouble in every:
        able = (each for each in plans if not each.has_later_real_failover(trouble, unplanned))
        plan = next((each for each in able if each.explains_trouble(trouble)), None)
        if plan is None:
            real.append(trouble)
        elif trouble is not plan.trouble:
            explained[plan].append(trouble)
    found = [_build_incident(group, plan) for plan, group in explained.items()]
    found += [_build_incident(group, None) for group in _group_troubles(real) if any(map(_is_significant, group))]
    return tuple(sorted(found, key=lambda each: each.from_s))


def find_latest(found: Sequence[Incident]) -> Incident | None:
    """Return the incident in which something went wrong last.  It may have begun before another."""

    def find_last_start_s(incident: Incident) -> float:
        failures = [] if incident.planned else rank_failures(incident.troubles)
        return max((each.trouble.from_s for each in failures), default=incident.from_s)

    return max(reversed(found), key=find_last_start_s, default=None)


def find_nearest(found: Sequence[Incident], wall_s: float, within_s: float) -> Incident | None:
    """Return the incident at that time, or the closest one within `within_s`."""

    def distance(each: Incident) -> tuple[float, float]:
        return max(each.from_s - wall_s, wall_s - each.to_s, 0.0), abs(each.from_s - wall_s)

    # An alarm that has lasted for days must not hide a failover a few minutes away.
    close = [each for each in found if distance(each)[0] <= within_s]
    began = [each for each in close if distance(each)[1] <= within_s]
    exactly = [each for each in began if distance(each)[1] < 1]
    during = [
        each for each in close if any(e.from_s <= wall_s <= e.to_s and not _can_last_for_days(e) for e in each.troubles)
    ]
    return min(exactly or during or began or close, key=distance, default=None)


def _find_drills(merged: MergedRecord, every: Sequence[Trouble]) -> Iterator[_PlannedDisruption]:
    events = [each.event for each in merged.facts]
    ends = {each.id: each for each in events if each.kind == HistoryEventKind.DRILL_ENDED}
    for event in (each for each in events if each.kind == HistoryEventKind.DRILL):
        ended = ends.get(event.id)
        verdict = "" if ended is None else ended.level
        is_harmless = event.code not in WITH_FAULT and verdict != DrillVerdict.FAILED
        if is_harmless or verdict in (DrillVerdict.REFUSED, DrillVerdict.NOT_APPLICABLE):
            continue
        to_s = min(event.wall_s + _DRILL_S, merged.to_s) if ended is None else ended.wall_s
        ongoing = ended is None and to_s == merged.to_s
        drill = Trouble(TroubleKind.DRILL, event.wall_s, to_s, event, ongoing)
        own = (e for e in every if event.wall_s <= e.from_s <= to_s and _could_drill_cause(event, e))
        yield _PlannedDisruption(drill, event.wall_s, to_s, ended, next(own, None))


def _could_drill_cause(drill: HistoryEvent, trouble: Trouble) -> bool:
    """Whether it is a failover like the drill's.  An older record lacks the drill's term."""
    term = trouble.event if trouble.sort is TroubleKind.FAILOVER and drill.code in NEW_LEADER else None
    return term is not None and term.previous == drill.node and drill.term in (0, term.term - 1)


def _group_troubles(real: Sequence[Trouble]) -> list[list[Trouble]]:
    groups: list[list[Trouble]] = []
    reach_s = float("-inf")
    lasting: dict[tuple[str, ...], tuple[list[Trouble], float]] = {}
    for each in real:
        event = each.event if each.sort in _LASTING else None
        subject = () if event is None else (event.kind, event.code, event.node)
        group, until_s = lasting.get(subject, ([], float("-inf")))
        # A node that restarts reports the same alarm again.
        if each.from_s > until_s + QUIET_S:
            if each.from_s > reach_s + QUIET_S:
                groups.append([])
            group = groups[-1]
            most_s = each.from_s + _ATTRACTS_S if _can_last_for_days(each) else each.to_s
            reach_s = max(reach_s, min(each.to_s, most_s))
        group.append(each)
        if subject:
            lasting[subject] = group, max(until_s, each.to_s)
    return groups


def _can_last_for_days(trouble: Trouble) -> bool:
    """Whether it can go on for days while customers are served."""
    return trouble.sort in _LASTING or trouble.is_blind


def _is_significant(trouble: Trouble) -> bool:
    is_short = trouble.to_s - trouble.from_s < BLINK_S and not trouble.ongoing
    return trouble.sort not in _LASTING or not is_short


def _build_incident(group: Sequence[Trouble], plan: _PlannedDisruption | None) -> Incident:
    first = min(group, key=lambda each: (each.is_blind, list(TroubleKind).index(each.sort)))
    main = worst = plan.trouble if plan else first
    failures = [] if plan else rank_failures(group)
    # A short absence does not name a time that nobody recorded, nor the maintenance page.
    yields = first.is_blind or first.sort not in (TroubleKind.UNKNOWN, TroubleKind.MAINTENANCE)
    if failures and (yields or failures[0].trouble.ongoing):
        worst = failures[0].trouble
    from_s = min(each.from_s for each in group)
    verdict = plan.ended.level if plan and plan.ended else ""
    return Incident(
        id=f"{datetime.fromtimestamp(from_s, UTC):%Y%m%dT%H%M%SZ}",
        kind=main.sort,
        title=_format_title(worst, failures) + (f": {verdict}" if verdict else ""),
        from_s=from_s,
        to_s=max(each.to_s for each in group),
        ongoing=any(each.ongoing for each in group),
        planned=verdict != DrillVerdict.FAILED if plan else worst.sort is TroubleKind.MAINTENANCE,
        troubles=tuple(sorted(group, key=lambda each: each.from_s)),
        worst=worst,
    )


def _format_title(worst: Trouble, failures: Sequence[IncidentFailure]) -> str:
    event = worst.event or HistoryEvent(worst.from_s, "")
    if worst.is_blind:
        return "Unknown: no node knew what customers got"
    if worst.sort is TroubleKind.FAILOVER and is_lead_taken_back(event):
        terms = (each.trouble.event for each in failures if each.trouble.sort is TroubleKind.FAILOVER)
        event = next((each for each in terms if each and each.term == event.term - 1), event)
    if worst.sort is TroubleKind.FAILOVER and event.term_cause.is_planned:
        return f"Failed switchover from {event.previous} to {event.node}"
    others = sum(e.trouble.sort is TroubleKind.FAILOVER and e.trouble != worst for e in failures)
    more = f", and {format_count(others, 'failover')}" if others else ""
    if worst.sort is TroubleKind.FAILOVER and others:
        more = f", and {others} more"
    harm = [each.sort for failure in failures[:1] for each in failure.harm]
    return {
        TroubleKind.FAILOVER: f"Failover from {event.previous} to {event.node}",
        TroubleKind.DRILL: f"Drill {event.code}" + (f" on {event.node}" if event.node else ""),
        TroubleKind.SWITCHOVER: f"Switchover from {event.previous} to {event.node}",
        TroubleKind.OUTAGE: "Writes stopped",
        TroubleKind.ERRORS: "Some requests failed or hung",
        TroubleKind.UNKNOWN: "Unknown: no node recorded this time",
        TroubleKind.MAINTENANCE: "Maintenance",
        TroubleKind.AWAY: f"{event.node} was away" + ", and writes stopped" * (TroubleKind.OUTAGE in harm),
        TroubleKind.ALARM: f"Alarm {event.code}: {event.text.rstrip('.')}",
    }[worst.sort] + more
