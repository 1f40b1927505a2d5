"""Finds each single trouble in the merged records: what it was, and from when to when."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from flightmode.errors import ReachTested
from flightmode.health.finding_codes import (
    Alone,
    EtcdVoteMissing,
    MachineDown,
    NobodyServes,
    NoCluster,
    NodeSilent,
    PrimaryLost,
    StandbyAstray,
    Unseen,
)
from flightmode.model.cluster.term_cause import TermKind
from flightmode.model.monitoring.history_record import HistoryEvent, HistoryEventKind
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.merge_records import MergedRecord, NodeRecord
from flightmode.parts.history.rules.up_down_periods import old_primary_silence_s

SILENT: Final = "silent"
FRESH_S: Final = 30.0
"""A record that ends this close to the present is up to date."""
OF_A_FAILOVER: Final = (
    NobodyServes.code,
    PrimaryLost.code,
    Alone.code,
    StandbyAstray.code,
    EtcdVoteMissing.code,
    NodeSilent.code,
    MachineDown.code,
    Unseen.code,
)
"""The findings that a failover causes.  They repeat what its own lines say."""
_INSTALLS_S: Final = 600.0
_SETTLES_S: Final = 10.0
_NO_TROUBLE: Final = (NoCluster.code, ReachTested.code)
"""A cluster that is being created, and a test alarm."""


class TroubleKind(StrEnum):
    """The sorts of trouble.  The first one that an incident has names it."""

    FAILOVER = "failover"
    DRILL = "drill"
    SWITCHOVER = "switchover"
    OUTAGE = "outage"
    """Nobody could save anything."""
    ERRORS = "errors"
    """Some requests failed or hung."""
    UNKNOWN = "unknown"
    """No node recorded anything, or none knew what customers got."""
    MAINTENANCE = "maintenance"
    AWAY = "away"
    ALARM = "alarm"


_OF_VERDICT: Final = {
    CustomerVerdict.STOPPED: TroubleKind.OUTAGE,
    CustomerVerdict.HURT: TroubleKind.ERRORS,
    CustomerVerdict.MAINTENANCE: TroubleKind.MAINTENANCE,
}


@dataclass(frozen=True, slots=True)
class Trouble:
    """One thing that was wrong."""

    sort: TroubleKind
    from_s: float
    to_s: float
    event: HistoryEvent | None = None
    """The event that shows it, unless it is a verdict."""
    ongoing: bool = False
    is_blind: bool = False
    """Whether the nodes recorded this time, but did not know what customers got."""


def is_leader_change(event: HistoryEvent) -> bool:
    """Whether another node became the primary."""
    return event.kind == HistoryEventKind.TERM and event.previous not in ("", event.node)


def is_lead_taken_back(term: HistoryEvent) -> bool:
    """Whether the leader before this term has never served, and lost the lead for that."""
    return term.term_cause.kind == TermKind.RETURNED


def record_start_s(merged: MergedRecord) -> float:
    """Return when the record begins, or for a new cluster when its installation was over.

    It is over once customers are served, and at the latest ten minutes after the first term began.
    """
    first_s = next((e.from_s for e in merged.periods if e.customers is not None), merged.to_s)
    for event in (each.event for each in merged.facts):
        if event.kind == HistoryEventKind.TERM and event.term == 1 and event.wall_s >= first_s - _INSTALLS_S:
            served = (each.from_s for each in merged.periods if each.customers is CustomerVerdict.SERVED)
            return max(first_s, min(next(served, merged.to_s), event.wall_s + _INSTALLS_S))
    return first_s


def find_troubles(merged: MergedRecord) -> list[Trouble]:
    """Return all troubles but drills, oldest first.  One may be there once for each node."""
    found = list(_find_customer_troubles(merged))
    resolved = [each.event for each in merged.facts if each.event.kind == HistoryEventKind.ALERT_RESOLVED]
    for record in merged.records:
        found += _find_absences_and_alarms(record, resolved, merged.to_s)
    first_s = record_start_s(merged)
    # A new cluster serves customers a few seconds before it has a standby.
    found = [
        each
        for each in found
        if each.to_s > first_s + (_SETTLES_S if each.from_s < first_s and not each.ongoing else 0)
    ]
    return sorted((*found, *_find_leader_changes(merged)), key=lambda each: each.from_s)


def _find_customer_troubles(merged: MergedRecord) -> Iterator[Trouble]:
    for each in merged.periods:
        ongoing = merged.to_s - each.to_s <= FRESH_S and all(
            later.customers is None for later in merged.periods if later.from_s >= each.to_s
        )
        if each.customers in _OF_VERDICT:
            yield Trouble(_OF_VERDICT[each.customers], each.from_s, each.to_s, ongoing=ongoing)
        elif each.customers is not CustomerVerdict.SERVED and each.to_s - each.from_s > FRESH_S:
            is_blind = each.customers is not None
            yield Trouble(TroubleKind.UNKNOWN, each.from_s, each.to_s, None, ongoing, is_blind)


def _find_leader_changes(merged: MergedRecord) -> Iterator[Trouble]:
    changes = [each.event for each in merged.facts if is_leader_change(each.event)]
    failed = {(each.term - 1, each.previous) for each in changes if is_lead_taken_back(each)}
    for event in changes:
        is_switchover = event.term_cause.is_planned and (event.term, event.node) not in failed
        sort = TroubleKind.SWITCHOVER if is_switchover else TroubleKind.FAILOVER
        yield Trouble(sort, event.wall_s - (old_primary_silence_s(event) or 0.0), event.wall_s, event)


def _find_absences_and_alarms(record: NodeRecord, resolved: list[HistoryEvent], now_s: float) -> Iterator[Trouble]:
    """Yield the silent nodes and the alarms that one node saw.

    Each ends at the latest where that node's record breaks off, because its end may be unrecorded.
    """
    began: dict[tuple[str, ...], Trouble] = {}

    def recorded_until_s(wall_s: float) -> float:
        ends_s = (min(each.to_s, wall_s) for each in record.spans if each.from_s < wall_s)
        return max(ends_s, default=0.0)

    for event in sorted((*record.events, *resolved), key=lambda each: each.wall_s):
        # A new agent does not know what the old one has seen, so it would never record the end.
        lost = (
            (HistoryEventKind.NODE, HistoryEventKind.FINDING)
            if (event.kind, event.code) == (HistoryEventKind.START, "agent")
            else ()
        )
        for trouble in [began.pop(each) for each in list(began) if each[0] in lost]:
            yield replace(trouble, to_s=max(trouble.from_s, recorded_until_s(event.wall_s)))
        subject, sort = _classify_event(event)
        if sort is not None:
            first = began.setdefault(subject, Trouble(sort, event.wall_s, event.wall_s, event))
            # A finding is recorded again when its heavy client, page or statement becomes known.
            if first.event is not None and len(event.text) > len(first.event.text):
                began[subject] = replace(first, event=replace(first.event, text=event.text))
        elif subject in began:
            yield replace(began.pop(subject), to_s=event.wall_s)
    for each in began.values():
        to_s = max(each.from_s, recorded_until_s(now_s))
        yield replace(each, to_s=to_s, ongoing=now_s - to_s <= FRESH_S)


def _classify_event(event: HistoryEvent) -> tuple[tuple[str, ...], TroubleKind | None]:
    """Return what the event is about, and the trouble that it begins.  Without one it ends it."""
    is_alarm = event.level == "alarm" and event.code not in _NO_TROUBLE
    match event.kind:
        case HistoryEventKind.NODE:
            return (HistoryEventKind.NODE, event.node), TroubleKind.AWAY if event.code == SILENT else None
        case HistoryEventKind.FINDING | HistoryEventKind.FINDING_GONE:
            begins = is_alarm and event.kind == HistoryEventKind.FINDING
            return (HistoryEventKind.FINDING, event.code, event.node), TroubleKind.ALARM if begins else None
        case HistoryEventKind.ALERT | HistoryEventKind.ALERT_RESOLVED:
            begins = is_alarm and event.kind == HistoryEventKind.ALERT
            return (HistoryEventKind.ALERT, event.id), TroubleKind.ALARM if begins else None
    return (), None
