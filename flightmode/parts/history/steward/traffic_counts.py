"""Turns the totals of proxies and entries into counts, pauses and errors.  Pure."""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import zip_longest
from typing import Final

from flightmode.model.monitoring.history_feed_messages import ReportedTotals
from flightmode.model.monitoring.history_record import (
    LATENCY_BOUNDS_S,
    ClusterSample,
    HistoryEvent,
    HistoryEventKind,
    TrafficCount,
)
from flightmode.model.text.plural import format_count
from flightmode.model.traffic.traffic_totals import TrafficTotals

_QUIET_S: Final = 60.0
"""How long the successes of a process are joined while nothing fails."""
_FORGET_S: Final = 3600.0
_REPORT_S: Final = 10.0
"""A new process has reported by then."""
_LARGEST: Final = 10**15
_SQLSTATE: Final = re.compile(r"[0-9A-Z]{5}")


@dataclass(slots=True)
class TrafficDelta:
    """What was new in some reports."""

    counts: list[TrafficCount] = field(default_factory=list)
    pauses: list[HistoryEvent] = field(default_factory=list)
    errors: list[HistoryEvent] = field(default_factory=list)


@dataclass(slots=True)
class _Process:
    totals: TrafficTotals
    heard_s: float
    open: TrafficCount | None = None
    """The successes that are not written yet."""


class TrafficCounter:
    """Remembers the last totals of each process."""

    def __init__(self) -> None:
        self._processes: dict[tuple[str, str, str], _Process] = {}
        self._sums = ClusterSample(0.0)
        self._began_s: float | None = None

    def add_reports(self, heard: Iterable[ReportedTotals], now_s: float, wall_s: float) -> TrafficDelta:
        """Take the latest reports.  Those that are known already change nothing."""
        found = TrafficDelta()
        if self._began_s is None:
            self._began_s = now_s
        for each in heard:
            if each.ago_s < _FORGET_S / 2 and _are_totals_in_range(each.totals):
                self._add_report(each, now_s - each.ago_s, wall_s - each.ago_s, found)
        for key, process in list(self._processes.items()):
            if process.open is not None and not 0 <= wall_s - process.open.from_s < _QUIET_S:
                found.counts.append(process.open)
                process.open = None
            if now_s - process.heard_s > _FORGET_S:
                del self._processes[key]
        return found

    def flush_into_sample(self, sample: ClusterSample) -> ClusterSample:
        """Return the sample with all that was counted since the previous one."""
        sums, self._sums = self._sums, ClusterSample(0.0)
        return replace(
            sample,
            succeeded=sums.succeeded,
            failed=sums.failed,
            requests=sums.requests,
            failed_requests=sums.failed_requests,
            latency=sums.latency,
        )

    def pending_counts(self) -> list[TrafficCount]:
        """Return the successes that wait for the end of their minute."""
        return [each.open for each in self._processes.values() if each.open is not None]

    def _add_report(self, heard: ReportedTotals, heard_s: float, wall_s: float, found: TrafficDelta) -> None:
        now, key = heard.totals, (heard.source, heard.machine, heard.totals.process[:40])
        if key not in self._processes:
            # What an older process has counted so far happened at some unknown time.
            is_new = now.running_s <= min(heard_s - (self._began_s or 0.0), _QUIET_S) + _REPORT_S / 2
            is_new = is_new and heard_s > (self._began_s or 0.0)
            self._processes[key] = _Process(TrafficTotals() if is_new else replace(now, pauses=()), heard_s)
        process = self._processes[key]
        before = process.totals
        if now.running_s < before.running_s:
            return
        process.totals, process.heard_s = now, heard_s
        pauses = list(_new_pause_events(heard.machine, before, now, wall_s))
        found.pauses += pauses
        found.errors += _new_error_events(heard.machine, before, now, wall_s)
        succeeded, failed = (max(now.succeeded - before.succeeded, 0), max(now.failed - before.failed, 0))
        self._add_to_sums(heard.source, succeeded, failed, before, now)
        from_s = wall_s - (now.running_s - before.running_s)
        count = TrafficCount(from_s, wall_s, *key, succeeded, failed, before.succeeded, before.failed)
        # After a pause, a person wants to know at once that nothing has failed.
        if failed or pauses:
            found.counts += [each for each in (process.open, count) if each is not None]
            process.open = None
        elif succeeded and process.open is not None:
            joined = process.open.succeeded + succeeded
            process.open = replace(process.open, to_s=wall_s, succeeded=joined)
        elif succeeded:
            process.open = count

    def _add_to_sums(self, source: str, succeeded: int, failed: int, before: TrafficTotals, now: TrafficTotals) -> None:
        sums = self._sums
        if source == "entry":
            requests = sums.requests + succeeded + failed
            self._sums = replace(sums, requests=requests, failed_requests=sums.failed_requests + failed)
            return
        buckets = zip_longest(sums.latency, before.latency, now.latency, fillvalue=0)
        latency = tuple(so_far + max(new - old, 0) for so_far, old, new in buckets)
        succeeded, failed = sums.succeeded + succeeded, sums.failed + failed
        self._sums = replace(sums, succeeded=succeeded, failed=failed, latency=latency)


def _are_totals_in_range(totals: TrafficTotals) -> bool:
    """Whether the numbers fit into the record.  A faulty machine must not stop its writes."""
    times = (each for pause in totals.pauses for each in (pause.began_s, pause.lasted_s))
    counts = (totals.succeeded, totals.failed, *totals.latency, *(n for _, n in totals.errors))
    return (
        len(totals.latency) <= len(LATENCY_BOUNDS_S) + 1
        and all(0 <= each < _LARGEST for each in (totals.running_s, *counts))
        and all(0 <= each <= totals.running_s + 1 for each in times)
    )


def _new_pause_events(machine: str, before: TrafficTotals, now: TrafficTotals, wall_s: float) -> Iterator[HistoryEvent]:
    for each in now.pauses:
        if each not in before.pauses:
            held = f"{format_count(each.clients, 'client')} for {each.lasted_s:.2f} s"
            yield HistoryEvent(
                wall_s - (now.running_s - each.began_s),
                HistoryEventKind.PAUSE,
                f"the proxy on {machine} held {held}",
                machine,
                key=f"pause:{machine}:{now.process[:40]}:{each.began_s}",
                count=each.clients,
                lasted_s=each.lasted_s,
            )


def _new_error_events(machine: str, before: TrafficTotals, now: TrafficTotals, wall_s: float) -> Iterator[HistoryEvent]:
    known = dict(before.errors)
    for sqlstate, count in now.errors:
        if (new := count - known.get(sqlstate, 0)) > 0:
            code = sqlstate if _SQLSTATE.fullmatch(sqlstate) else ""
            yield HistoryEvent(wall_s, HistoryEventKind.CLIENT_ERROR, "", machine, code, count=new)
