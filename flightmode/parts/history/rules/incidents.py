"""Groups troubles into incidents, and tells drills and switchovers from real ones."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final

from flightmode.model.cluster import is_planned
from flightmode.model.drill import NEW_LEADER, SETTLE_S, WITH_FAULT, Verdict
from flightmode.model.plural import counted
from flightmode.model.record import Event, Kind
from flightmode.parts.history.rules.merge import Merged
from flightmode.parts.history.rules.severity import BLINK_S, Failure, rank_failures
from flightmode.parts.history.rules.troubles import Sort, Trouble, is_taken_back, troubles

QUIET_S: Final = 120.0
"""Troubles that are further apart are two incidents."""
_ATTRACTS_S: Final = 600.0
"""An alarm may last for days.  A trouble that begins later than this is an incident of its own."""
_SWITCHOVER_S: Final = 15.0
_DRILL_S: Final = 900.0
"""A drill whose end nobody recorded explains nothing after this time."""
_TAKE_A_NODE: Final = ("host", "link", "standby", "witness")
_LASTING: Final = (Sort.AWAY, Sort.ALARM)


@dataclass(frozen=True, slots=True)
class Incident:
    """A stretch of trouble."""

    id: str
    """Its start in UTC, like 20261221T020307Z."""
    kind: Sort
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
class _Plan:
    """A drill or a switchover, and the time in which it explains trouble."""

    trouble: Trouble
    from_s: float
    to_s: float
    ended: Event | None = None
    failover: Trouble | None = None
    """The one failover that a drill has caused."""

    def explains(self, other: Trouble) -> bool:
        if other.to_s > self.to_s + SETTLE_S or (other.sort is Sort.UNKNOWN and not other.is_blind):
            return False
        if other.sort in (Sort.FAILOVER, Sort.SWITCHOVER):
            return other is self.trouble or other is self.failover
        if other.sort is Sort.AWAY:
            own, event = self.trouble.event, other.event
            if not (own and event and own.code in _TAKE_A_NODE and own.node == event.node):
                return False
        # The proxies' reports keep an alarm up for a minute after its cause.
        late_s = SETTLE_S if other.sort is Sort.ALARM else 0.0
        return self.from_s <= other.from_s <= self.to_s + late_s

    def is_overtaken(self, other: Trouble, failovers: Sequence[Trouble]) -> bool:
        """Whether a real failover began after this plan, and before the other trouble's end."""
        began_s = self.trouble.from_s
        return other.sort not in (Sort.SWITCHOVER, Sort.FAILOVER) and any(
            began_s < each.from_s <= other.to_s for each in failovers
        )


def incidents(merged: Merged) -> tuple[Incident, ...]:
    """Return the incidents, oldest first."""
    every = troubles(merged)
    switchovers = [
        _Plan(each, each.from_s - _SWITCHOVER_S, each.to_s + _SWITCHOVER_S)
        for each in every
        if each.sort is Sort.SWITCHOVER
    ]
    plans = sorted((*switchovers, *_drills(merged, every)), key=lambda each: -each.from_s)
    explained: dict[_Plan, list[Trouble]] = {each: [each.trouble] for each in plans}
    failovers = (each for each in every if each.sort is Sort.FAILOVER)
    unplanned = [each for each in failovers if not any(plan.explains(each) for plan in plans)]
    real = []
    for trouble in every:
        able = (each for each in plans if not each.is_overtaken(trouble, unplanned))
        plan = next((each for each in able if each.explains(trouble)), None)
        if plan is None:
            real.append(trouble)
        elif trouble is not plan.trouble:
            explained[plan].append(trouble)
    found = [_incident(group, plan) for plan, group in explained.items()]
    found += [_incident(group, None) for group in _grouped(real) if any(map(_matters, group))]
    return tuple(sorted(found, key=lambda each: each.from_s))


def find_latest(found: Sequence[Incident]) -> Incident | None:
    """Return the incident in which something went wrong last.  It may have begun before another."""

    def find_last_start_s(incident: Incident) -> float:
        failures = [] if incident.planned else rank_failures(incident.troubles)
        return max((each.trouble.from_s for each in failures), default=incident.from_s)

    return max(reversed(found), key=find_last_start_s, default=None)


def nearest(found: Sequence[Incident], wall_s: float, within_s: float) -> Incident | None:
    """Return the incident at that time, or the closest one within `within_s`."""

    def distance(each: Incident) -> tuple[float, float]:
        return max(each.from_s - wall_s, wall_s - each.to_s, 0.0), abs(each.from_s - wall_s)

    # An alarm that has lasted for days must not hide a failover a few minutes away.
    close = [each for each in found if distance(each)[0] <= within_s]
    began = [each for each in close if distance(each)[1] <= within_s]
    exactly = [each for each in began if distance(each)[1] < 1]
    during = [
        each
        for each in close
        if any(e.from_s <= wall_s <= e.to_s and not _may_last(e) for e in each.troubles)
    ]
    return min(exactly or during or began or close, key=distance, default=None)


def _drills(merged: Merged, every: Sequence[Trouble]) -> Iterator[_Plan]:
    events = [each.event for each in merged.facts]
    ends = {each.id: each for each in events if each.kind == Kind.DRILL_ENDED}
    for event in (each for each in events if each.kind == Kind.DRILL):
        ended = ends.get(event.id)
        verdict = "" if ended is None else ended.level
        is_harmless = event.code not in WITH_FAULT and verdict != Verdict.FAILED
        if is_harmless or verdict in (Verdict.REFUSED, Verdict.NOT_APPLICABLE):
            continue
        to_s = min(event.wall_s + _DRILL_S, merged.to_s) if ended is None else ended.wall_s
        ongoing = ended is None and to_s == merged.to_s
        drill = Trouble(Sort.DRILL, event.wall_s, to_s, event, ongoing)
        own = (e for e in every if event.wall_s <= e.from_s <= to_s and _may_cause(event, e))
        yield _Plan(drill, event.wall_s, to_s, ended, next(own, None))


def _may_cause(drill: Event, trouble: Trouble) -> bool:
    """Whether it is a failover like the drill's.  An older record lacks the drill's term."""
    term = trouble.event if trouble.sort is Sort.FAILOVER and drill.code in NEW_LEADER else None
    return term is not None and term.previous == drill.node and drill.term in (0, term.term - 1)


def _grouped(real: Sequence[Trouble]) -> list[list[Trouble]]:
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
            most_s = each.from_s + _ATTRACTS_S if _may_last(each) else each.to_s
            reach_s = max(reach_s, min(each.to_s, most_s))
        group.append(each)
        if subject:
            lasting[subject] = group, max(until_s, each.to_s)
    return groups


def _may_last(trouble: Trouble) -> bool:
    """Whether it can go on for days while customers are served."""
    return trouble.sort in _LASTING or trouble.is_blind


def _matters(trouble: Trouble) -> bool:
    is_short = trouble.to_s - trouble.from_s < BLINK_S and not trouble.ongoing
    return trouble.sort not in _LASTING or not is_short


def _incident(group: Sequence[Trouble], plan: _Plan | None) -> Incident:
    first = min(group, key=lambda each: (each.is_blind, list(Sort).index(each.sort)))
    main = worst = plan.trouble if plan else first
    failures = [] if plan else rank_failures(group)
    # A short absence does not name a time that nobody recorded, nor the maintenance page.
    yields = first.is_blind or first.sort not in (Sort.UNKNOWN, Sort.MAINTENANCE)
    if failures and (yields or failures[0].trouble.ongoing):
        worst = failures[0].trouble
    from_s = min(each.from_s for each in group)
    verdict = plan.ended.level if plan and plan.ended else ""
    return Incident(
        id=f"{datetime.fromtimestamp(from_s, UTC):%Y%m%dT%H%M%SZ}",
        kind=main.sort,
        title=_title(worst, failures) + (f": {verdict}" if verdict else ""),
        from_s=from_s,
        to_s=max(each.to_s for each in group),
        ongoing=any(each.ongoing for each in group),
        planned=verdict != Verdict.FAILED if plan else worst.sort is Sort.MAINTENANCE,
        troubles=tuple(sorted(group, key=lambda each: each.from_s)),
        worst=worst,
    )


def _title(worst: Trouble, failures: Sequence[Failure]) -> str:
    event = worst.event or Event(worst.from_s, "")
    if worst.is_blind:
        return "Unknown: no node knew what customers got"
    if worst.sort is Sort.FAILOVER and is_taken_back(event):
        terms = (each.trouble.event for each in failures if each.trouble.sort is Sort.FAILOVER)
        event = next((each for each in terms if each and each.term == event.term - 1), event)
    if worst.sort is Sort.FAILOVER and is_planned(event.text):
        return f"Failed switchover from {event.previous} to {event.node}"
    others = sum(e.trouble.sort is Sort.FAILOVER and e.trouble != worst for e in failures)
    more = f", and {counted(others, 'failover')}" if others else ""
    if worst.sort is Sort.FAILOVER and others:
        more = f", and {others} more"
    harm = [each.sort for failure in failures[:1] for each in failure.harm]
    return {
        Sort.FAILOVER: f"Failover from {event.previous} to {event.node}",
        Sort.DRILL: f"Drill {event.code}" + (f" on {event.node}" if event.node else ""),
        Sort.SWITCHOVER: f"Switchover from {event.previous} to {event.node}",
        Sort.OUTAGE: "Writes stopped",
        Sort.ERRORS: "Some requests failed or hung",
        Sort.UNKNOWN: "Unknown: no node recorded this time",
        Sort.MAINTENANCE: "Maintenance",
        Sort.AWAY: f"{event.node} was away" + ", and writes stopped" * (Sort.OUTAGE in harm),
        Sort.ALARM: f"Alarm {event.code}: {event.text.rstrip('.')}",
    }[worst.sort] + more
