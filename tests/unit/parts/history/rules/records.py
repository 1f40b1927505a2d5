"""The records of three nodes, as they would have written them in a night with a failover."""

from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime

from flightmode.model.cluster.policy import Policy
from flightmode.model.monitoring.history_record import (
    HistoryEvent,
    HistoryEventKind,
    HistoryPage,
    RecordedClockOffset,
    TrafficCount,
    VerdictSpan,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.rules.incident_summary import IncidentSummary, summarize_incident
from flightmode.parts.history.rules.incidents import find_incidents
from flightmode.parts.history.rules.merge_records import MergedRecord, merge_records

T = datetime(2026, 12, 21, 2, tzinfo=UTC).timestamp()
"""The moment of the failure: 03:00 in Amsterdam."""
FROM_S, NOW_S = T - 7200, T + 7200
NODES = ("ams", "fra", "wit")
LOST = "ams is lost: fra and wit have heard nothing of it for 1.5 s"


def at(after_s: float, kind: str, node: str = "", code: str = "", **more: object) -> HistoryEvent:
    return replace(HistoryEvent(T + after_s, kind, "", node, code), **more)  # type: ignore[arg-type]


def term(after_s: float, reason: str, number: int = 8, old: str = "ams", new: str = "fra") -> HistoryEvent:
    key = f"term:{number}"
    return at(
        after_s,
        HistoryEventKind.TERM,
        new,
        text=reason,
        term=number,
        previous=old,
        key=key,
        clock=new,
    )


def spans(*changes: tuple[float, CustomerVerdict | None]) -> tuple[VerdictSpan, ...]:
    """Return spans that begin served, and change at these seconds after `T`."""
    begins = [(FROM_S, CustomerVerdict.SERVED), *((T + after_s, each) for after_s, each in changes)]
    ends = [*(each for each, _ in begins[1:]), NOW_S]
    every = zip(begins, ends, strict=True)
    return tuple(VerdictSpan(from_s, to_s, each) for (from_s, each), to_s in every if each is not None)


def record(
    node: str,
    events: Iterable[HistoryEvent] = (),
    *changes: tuple[float, CustomerVerdict | None],
    counts: tuple[TrafficCount, ...] = (),
) -> HistoryPage:
    offsets = tuple(RecordedClockOffset(FROM_S, each, 0.0) for each in NODES if each != node)
    return HistoryPage(node, NOW_S, tuple(events), spans(*changes), counts, offsets)


def power_loss(*more: HistoryEvent) -> list[HistoryPage]:
    """Return what fra and wit know.  ams is back after a minute, and a standby 10 s later."""
    failed = TrafficCount(T - 2, T + 8, "proxy", "app", "p1", 90, 3, 1000, 7)
    shared = [
        term(1.5, LOST),
        at(0.25, HistoryEventKind.PAUSE, "app", key="pause", count=16, lasted_s=1.75),
        *more,
    ]

    def seen_by(node: str, late_s: float) -> list[HistoryEvent]:
        seen = (
            at(0, HistoryEventKind.NODE, "ams", "silent"),
            at(1.5, HistoryEventKind.MODE, "fra", "solo", term=8),
            at(
                2,
                HistoryEventKind.FINDING,
                "",
                "FM654",
                level="alarm",
                text="No standby has every commit.",
            ),
            at(60, HistoryEventKind.NODE, "ams", "stopped"),
            at(70, HistoryEventKind.MODE, "fra", "sync", term=8),
            at(70, HistoryEventKind.FINDING_GONE, "", "FM654"),
        )
        return [replace(e, wall_s=e.wall_s + late_s, key=f"{node}{n}") for n, e in enumerate(seen)]

    decisions = (
        at(1.5, HistoryEventKind.DECISION, "fra", "leading: promote", term=8),
        at(1.625, HistoryEventKind.DECISION, "fra", "leading: sync set", term=8, text="a detail"),
        at(1.75, HistoryEventKind.DECISION, "fra", "leading: admit", term=8),
    )
    verdicts = (1.5, CustomerVerdict.STOPPED), (1.75, CustomerVerdict.SERVED)
    return [
        record("fra", (*shared, *seen_by("fra", 0), *decisions), *verdicts, counts=(failed,)),
        record("wit", (*shared, *seen_by("wit", 0.125)), *verdicts, counts=(failed,)),
    ]


def merged(*records: HistoryPage) -> MergedRecord:
    return merge_records(records, FROM_S, NOW_S)


def last_story(*records: HistoryPage, everything: bool = False) -> IncidentSummary:
    whole = merged(*records)
    policy = Policy((), "ams", 15)
    return summarize_incident(whole, find_incidents(whole)[-1], policy, 600.0, everything=everything)


def with_clock_ahead(records: Iterable[HistoryPage], node: str, ahead_s: float) -> list[HistoryPage]:
    """Return the records as they would be if the clock of `node` were wrong."""

    def shifted(one: HistoryPage) -> HistoryPage:
        own_s = ahead_s * (one.node == node)
        events = (replace(e, wall_s=e.wall_s + ahead_s * ((e.clock or one.node) == node)) for e in one.events)
        offsets = (replace(e, wall_s=e.wall_s + own_s, ahead_s=ahead_s * (e.node == node) - own_s) for e in one.offsets)
        return HistoryPage(
            one.node,
            one.wall_s + own_s,
            tuple(events),
            tuple(replace(e, from_s=e.from_s + own_s, to_s=e.to_s + own_s) for e in one.spans),
            tuple(replace(e, from_s=e.from_s + own_s, to_s=e.to_s + own_s) for e in one.counts),
            tuple(offsets),
        )

    return [shifted(each) for each in records]
