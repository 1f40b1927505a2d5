"""Finds each single trouble in the merged records: what it was, and from when to when."""

from collections.abc import Iterator
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from flightmode.model.cluster import is_planned
from flightmode.model.customers import Verdict
from flightmode.model.record import Event, Kind
from flightmode.parts.history.rules.merge import Merged, NodeRecord
from flightmode.parts.history.rules.periods import silence_s

SILENT: Final = "silent"
FRESH_S: Final = 30.0
"""A record that ends this close to the present is up to date."""
OF_A_FAILOVER: Final = ("FM652", "FM653", "FM654", "FM656", "FM661", "FM662", "FM669", "FM680")
"""The findings that a failover causes.  They repeat what its own lines say."""
_NEVER_SERVED: Final = (" did not take up the term that it was given", " could not be promoted")
_INSTALLS_S: Final = 600.0
_SETTLES_S: Final = 10.0
_NO_TROUBLE: Final = ("FM651", "FM967")
"""A cluster that is being created, and a test alarm."""


class Sort(StrEnum):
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
    Verdict.STOPPED: Sort.OUTAGE,
    Verdict.HURT: Sort.ERRORS,
    Verdict.MAINTENANCE: Sort.MAINTENANCE,
}


@dataclass(frozen=True, slots=True)
class Trouble:
    """One thing that was wrong."""

    sort: Sort
    from_s: float
    to_s: float
    event: Event | None = None
    """The event that shows it, unless it is a verdict."""
    ongoing: bool = False
    is_blind: bool = False
    """Whether the nodes recorded this time, but did not know what customers got."""


def is_change(event: Event) -> bool:
    """Whether another node became the primary."""
    return event.kind == Kind.TERM and event.previous not in ("", event.node)


def is_taken_back(term: Event) -> bool:
    """Whether the leader before this term has never served, and lost the lead for that."""
    return term.text.endswith(_NEVER_SERVED)


def installed_s(merged: Merged) -> float:
    """Return when the record begins, or for a new cluster when its installation was over.

    It is over once customers are served, and at the latest ten minutes after the first term began.
    """
    first_s = next((e.from_s for e in merged.periods if e.customers is not None), merged.to_s)
    for event in (each.event for each in merged.facts):
        if event.kind == Kind.TERM and event.term == 1 and event.wall_s >= first_s - _INSTALLS_S:
            served = (each.from_s for each in merged.periods if each.customers is Verdict.SERVED)
            return max(first_s, min(next(served, merged.to_s), event.wall_s + _INSTALLS_S))
    return first_s


def troubles(merged: Merged) -> list[Trouble]:
    """Return all troubles but drills, oldest first.  One may be there once for each node."""
    found = list(_of_customers(merged))
    resolved = [each.event for each in merged.facts if each.event.kind == Kind.ALERT_RESOLVED]
    for record in merged.records:
        found += _lasting(record, resolved, merged.to_s)
    first_s = installed_s(merged)
    # A new cluster serves customers a few seconds before it has a standby.
    found = [
        each
        for each in found
        if each.to_s > first_s + (_SETTLES_S if each.from_s < first_s and not each.ongoing else 0)
    ]
    return sorted((*found, *_changes(merged)), key=lambda each: each.from_s)


def _of_customers(merged: Merged) -> Iterator[Trouble]:
    for each in merged.periods:
        ongoing = merged.to_s - each.to_s <= FRESH_S and all(
            later.customers is None for later in merged.periods if later.from_s >= each.to_s
        )
        if each.customers in _OF_VERDICT:
            yield Trouble(_OF_VERDICT[each.customers], each.from_s, each.to_s, ongoing=ongoing)
        elif each.customers is not Verdict.SERVED and each.to_s - each.from_s > FRESH_S:
            is_blind = each.customers is not None
            yield Trouble(Sort.UNKNOWN, each.from_s, each.to_s, None, ongoing, is_blind)


def _changes(merged: Merged) -> Iterator[Trouble]:
    changes = [each.event for each in merged.facts if is_change(each.event)]
    failed = {(each.term - 1, each.previous) for each in changes if is_taken_back(each)}
    for event in changes:
        is_switchover = is_planned(event.text) and (event.term, event.node) not in failed
        sort = Sort.SWITCHOVER if is_switchover else Sort.FAILOVER
        yield Trouble(sort, event.wall_s - (silence_s(event) or 0.0), event.wall_s, event)


def _lasting(record: NodeRecord, resolved: list[Event], now_s: float) -> Iterator[Trouble]:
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
            (Kind.NODE, Kind.FINDING) if (event.kind, event.code) == (Kind.START, "agent") else ()
        )
        for trouble in [began.pop(each) for each in list(began) if each[0] in lost]:
            yield replace(trouble, to_s=max(trouble.from_s, recorded_until_s(event.wall_s)))
        subject, sort = _subject(event)
        if sort is not None:
            began.setdefault(subject, Trouble(sort, event.wall_s, event.wall_s, event))
        elif subject in began:
            yield replace(began.pop(subject), to_s=event.wall_s)
    for each in began.values():
        to_s = max(each.from_s, recorded_until_s(now_s))
        yield replace(each, to_s=to_s, ongoing=now_s - to_s <= FRESH_S)


def _subject(event: Event) -> tuple[tuple[str, ...], Sort | None]:
    """Return what the event is about, and the trouble that it begins.  Without one it ends it."""
    is_alarm = event.level == "alarm" and event.code not in _NO_TROUBLE
    match event.kind:
        case Kind.NODE:
            return (Kind.NODE, event.node), Sort.AWAY if event.code == SILENT else None
        case Kind.FINDING | Kind.FINDING_GONE:
            begins = is_alarm and event.kind == Kind.FINDING
            return (Kind.FINDING, event.code, event.node), Sort.ALARM if begins else None
        case Kind.ALERT | Kind.ALERT_RESOLVED:
            begins = is_alarm and event.kind == Kind.ALERT
            return (Kind.ALERT, event.id), Sort.ALARM if begins else None
    return (), None
