"""The records of three nodes, as they would have written them in a night with a failover."""

from collections.abc import Iterable
from dataclasses import replace
from datetime import UTC, datetime

from flightmode.model.customers import Verdict
from flightmode.model.policy import Policy
from flightmode.model.record import Count, Event, Kind, Offset, Record, Span
from flightmode.parts.history.rules.incidents import incidents
from flightmode.parts.history.rules.merge import Merged, merge
from flightmode.parts.history.rules.story import Story, story

T = datetime(2026, 12, 21, 2, tzinfo=UTC).timestamp()
"""The moment of the failure: 03:00 in Amsterdam."""
FROM_S, NOW_S = T - 7200, T + 7200
NODES = ("ams", "fra", "wit")
LOST = "ams is lost: fra and wit have heard nothing of it for 1.5 s"


def at(after_s: float, kind: str, node: str = "", code: str = "", **more: object) -> Event:
    return replace(Event(T + after_s, kind, "", node, code), **more)  # type: ignore[arg-type]


def term(after_s: float, reason: str, number: int = 8, old: str = "ams", new: str = "fra") -> Event:
    key = f"term:{number}"
    return at(after_s, Kind.TERM, new, text=reason, term=number, previous=old, key=key, clock=new)


def spans(*changes: tuple[float, Verdict | None]) -> tuple[Span, ...]:
    """Return spans that begin served, and change at these seconds after `T`."""
    begins = [(FROM_S, Verdict.SERVED), *((T + after_s, each) for after_s, each in changes)]
    ends = [*(each for each, _ in begins[1:]), NOW_S]
    every = zip(begins, ends, strict=True)
    return tuple(Span(from_s, to_s, each) for (from_s, each), to_s in every if each is not None)


def record(
    node: str,
    events: Iterable[Event] = (),
    *changes: tuple[float, Verdict | None],
    counts: tuple[Count, ...] = (),
) -> Record:
    offsets = tuple(Offset(FROM_S, each, 0.0) for each in NODES if each != node)
    return Record(node, NOW_S, tuple(events), spans(*changes), counts, offsets)


def power_loss(*more: Event) -> list[Record]:
    """Return what fra and wit know.  ams is back after a minute, and a standby 10 s later."""
    failed = Count(T - 2, T + 8, "proxy", "app", "p1", 90, 3, 1000, 7)
    shared = [
        term(1.5, LOST),
        at(0.25, Kind.PAUSE, "app", key="pause", count=16, lasted_s=1.75),
        *more,
    ]

    def seen_by(node: str, late_s: float) -> list[Event]:
        seen = (
            at(0, Kind.NODE, "ams", "silent"),
            at(1.5, Kind.MODE, "fra", "solo", term=8),
            at(2, Kind.FINDING, "", "FM654", level="alarm", text="No standby has every commit."),
            at(60, Kind.NODE, "ams", "stopped"),
            at(70, Kind.MODE, "fra", "sync", term=8),
            at(70, Kind.FINDING_GONE, "", "FM654"),
        )
        return [replace(e, wall_s=e.wall_s + late_s, key=f"{node}{n}") for n, e in enumerate(seen)]

    decisions = (
        at(1.5, Kind.DECISION, "fra", "leading: promote", term=8),
        at(1.625, Kind.DECISION, "fra", "leading: sync set", term=8, text="a detail"),
        at(1.75, Kind.DECISION, "fra", "leading: admit", term=8),
    )
    verdicts = (1.5, Verdict.STOPPED), (1.75, Verdict.SERVED)
    return [
        record("fra", (*shared, *seen_by("fra", 0), *decisions), *verdicts, counts=(failed,)),
        record("wit", (*shared, *seen_by("wit", 0.125)), *verdicts, counts=(failed,)),
    ]


def merged(*records: Record) -> Merged:
    return merge(records, FROM_S, NOW_S)


def last_story(*records: Record, everything: bool = False) -> Story:
    whole = merged(*records)
    policy = Policy((), "ams", 15)
    return story(whole, incidents(whole)[-1], policy, 600.0, everything=everything)


def with_clock_ahead(records: Iterable[Record], node: str, ahead_s: float) -> list[Record]:
    """Return the records as they would be if the clock of `node` were wrong."""

    def shifted(one: Record) -> Record:
        own_s = ahead_s * (one.node == node)
        events = (
            replace(e, wall_s=e.wall_s + ahead_s * ((e.clock or one.node) == node))
            for e in one.events
        )
        offsets = (
            replace(e, wall_s=e.wall_s + own_s, ahead_s=ahead_s * (e.node == node) - own_s)
            for e in one.offsets
        )
        return Record(
            one.node,
            one.wall_s + own_s,
            tuple(events),
            tuple(replace(e, from_s=e.from_s + own_s, to_s=e.to_s + own_s) for e in one.spans),
            tuple(replace(e, from_s=e.from_s + own_s, to_s=e.to_s + own_s) for e in one.counts),
            tuple(offsets),
        )

    return [shifted(each) for each in records]
