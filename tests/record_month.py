"""Fills a record with a month of a small shop: daily waves, deploys, and three outages."""

import math
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from flightmode.model.monitoring.history_record import (
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    RecordedClockOffset,
    TrafficCount,
    VerdictSpan,
)
from flightmode.model.traffic.customer_verdict import CustomerVerdict
from flightmode.parts.history.recorder.writer import RecordBatch, RecordWriter

DAY_S: Final = 86400
OUTAGES: Final = ((19.4 * DAY_S, 7.8), (6.2 * DAY_S, 190.0), (1500.0, 3.4))
"""How long before the end each one began, and how long it lasted.  Each changes the leader."""
_SHAPE: Final = (0.10, 0.27, 0.34, 0.17, 0.07, 0.03, 0.013, 0.005, 0.002)


def fill_month(
    path: Path,
    end_wall_s: float,
    *,
    days: float = 30,
    old_every_s: int = 120,
    nodes: tuple[str, str] = ("ams", "fra"),
) -> None:
    """Write the record through the real writer, in about a second.

    The last day has a sample every 10 s.  Earlier days have one every `old_every_s`: the default
    fills every roll-up, and 10 gives the file its real size.
    """
    began_s, dice = end_wall_s - days * DAY_S, random.Random(1)
    outages = [(end_wall_s - ago_s, for_s) for ago_s, for_s in OUTAGES if ago_s < days * DAY_S]
    writer, batch, at_s = RecordWriter(path), RecordBatch(), began_s
    succeeded = failed = 0
    while at_s < end_wall_s:
        step_s = old_every_s if at_s < end_wall_s - DAY_S else 10
        at_s = min(at_s + step_s, end_wall_s)
        one = _sample(at_s, step_s, (at_s - began_s) / DAY_S, outages, nodes, dice)
        batch.samples.append(one)
        if one.failed:
            counted = one.succeeded, one.failed, succeeded, failed
            batch.counts.append(TrafficCount(at_s - step_s, at_s, "proxy", "web1", "811-a3f09c", *counted))
        succeeded, failed = succeeded + one.succeeded, failed + one.failed
        if len(batch.samples) >= 5000:
            writer.write(batch, end_wall_s)
            batch = RecordBatch()
    at_s = began_s
    for term, (from_s, for_s) in enumerate(outages, 2):
        batch.spans += [VerdictSpan(at_s, from_s, CustomerVerdict.SERVED)]
        batch.spans += [VerdictSpan(from_s, at_s := from_s + for_s, CustomerVerdict.STOPPED)]
        batch.events += _failover(from_s, for_s, term, nodes[term % 2], nodes[(term + 1) % 2])
    batch.spans.append(VerdictSpan(at_s, end_wall_s, CustomerVerdict.SERVED))
    for day in range(1, int(days), 3):
        release, wall_s = f"r{day:03}", began_s + day * DAY_S
        text = f"the deploy of {release} is done"
        batch.events.append(
            HistoryEvent(wall_s, HistoryEventKind.DEPLOY, text, code="deploy", id=release, level="done")
        )
    hours = range(int(began_s), int(end_wall_s), 3600)
    batch.offsets += [RecordedClockOffset(each, nodes[1], 0.002, 0.004) for each in hours]
    writer.write(batch, end_wall_s)
    writer.close()


def _sample(
    at_s: float,
    step_s: int,
    day: float,
    outages: list[tuple[float, float]],
    nodes: tuple[str, str],
    dice: random.Random,
) -> ClusterSample:
    term = 1 + sum(from_s + for_s <= at_s for from_s, for_s in outages)
    down_s = sum(max(min(at_s, s + for_s) - max(at_s - step_s, s), 0) for s, for_s in outages)
    wave = 0.55 - 0.45 * math.cos((at_s % DAY_S / DAY_S - 0.15) * math.tau)
    usual = (90 + day) * wave * dice.uniform(0.85, 1.15)
    succeeded, failed = int(usual * (step_s - down_s)), int(usual * down_s / 20)
    latency = [int(succeeded * share * dice.uniform(0.7, 1 + wave * at / 8)) for at, share in enumerate(_SHAPE)]
    return ClusterSample(
        at_s,
        CustomerVerdict.STOPPED if down_s >= step_s else CustomerVerdict.SERVED,
        nodes[(term + 1) % 2],
        term,
        "sync",
        round(succeeded / step_s, 1),
        int(12 + 25 * wave + dice.random() * 3),
        int(31e9 + day * 0.35e9 + wave * 2e8),
        160_000_000_000,
        int(dice.expovariate(1 / (30_000 * wave)) + down_s * 400_000),
        succeeded,
        failed,
        (succeeded + failed) // 3,
        failed // 3,
        (*latency, 0, 0, 0, 40 * bool(down_s)),
    )


def _failover(at_s: float, for_s: float, term: int, old: str, new: str) -> Iterator[HistoryEvent]:
    lost = "The primary is silent, and no standby has taken over."
    held = "the proxy on web1 held 40 clients"
    yield HistoryEvent(at_s, HistoryEventKind.PAUSE, held, "web1", key=f"pause:{term}", count=40, lasted_s=for_s)
    yield HistoryEvent(at_s + 0.4, HistoryEventKind.NODE, f"{old} is silent", old, "silent")
    yield HistoryEvent(at_s + 0.4, HistoryEventKind.FINDING, lost, old, "FM653", level="alarm", hurts=True)
    why, end_s = f"{old} gave no sign of life", at_s + for_s
    yield HistoryEvent(end_s - 0.3, HistoryEventKind.TERM, why, new, key=f"term:{term}", term=term, previous=old)
    yield HistoryEvent(end_s, HistoryEventKind.FINDING_GONE, lost, old, "FM653", level="alarm", hurts=True)
    yield HistoryEvent(end_s + 95, HistoryEventKind.NODE, f"{old} is a standby", old, "standby")
