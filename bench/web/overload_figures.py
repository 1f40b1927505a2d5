"""Turns the requests of one run of `overload.py` into its figure, and compares that with the goal."""

import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from bench.web.overload_cases import Case, Kind
from bench.web.overload_clients import SERVED, Request
from bench.web.overload_servers import Server

IN_TIME_S: Final = 2.0
RECOVERY_S: Final = 10.0
"""The goal after a stall or a failover."""
CROWD_AFTER_FAILOVER_S: Final = 10.0
"""For how long a crowd is measured, once the site has had RECOVERY_S."""
_FLOOD_GOAL: Final = 0.99
_CROWD_GOAL: Final = 0.9
_HEALTHY_LOSS: Final = 0.02
_RECOVERED_SHARE: Final = 0.9
_LEAST_CALM_S: Final = 3
"""A site has recovered only if so many good seconds end the run."""


@dataclass(frozen=True, slots=True)
class Recording:
    """The requests of one run.  The clients went on for IN_TIME_S after `ends_s`."""

    requests: Sequence[Request]
    begins_s: float
    ends_s: float

    def list_measured(self) -> list[Request]:
        """Return the requests of the measurement, except for long polls that were not due at its end."""
        return [
            request for request in self.requests if self.begins_s <= request.began_s < self.ends_s - request.work.idle_s
        ]


@dataclass(frozen=True, slots=True)
class Figure:
    value: float
    """A share, seconds after a stall, or a number of failed requests."""
    text: str
    details: str


def compute_figure(case: Case, recording: Recording) -> Figure:
    match case.kind:
        case Kind.FLOOD:
            return _compute_flood(recording)
        case Kind.CROWD:
            return _compute_crowd(case.server, recording, recording.begins_s)
        case Kind.FAILOVER_IN_CROWD:
            return _compute_failover_in_crowd(case.server, recording)
        case Kind.STALL:
            return _compute_recovery(recording, recording.begins_s + case.stall_s)
        case Kind.HEALTHY:
            return _compute_health(recording)
        case Kind.FAILOVERS | Kind.DEPLOYS:
            return _count_failures(recording)


def misses_goal(case: Case, figure: Figure, unprotected: Figure | None) -> bool:
    """Without the unprotected side, a healthy site is compared with 100 %."""
    match case.kind:
        case Kind.FLOOD:
            # Two slow requests occupy two synchronous workers, before anything can know that they are slow.
            return figure.value < _FLOOD_GOAL and not case.server.is_synchronous
        case Kind.CROWD | Kind.FAILOVER_IN_CROWD:
            return figure.value < _CROWD_GOAL
        case Kind.STALL:
            return figure.value > RECOVERY_S
        case Kind.HEALTHY:
            return figure.value < (unprotected.value if unprotected else 1.0) - _HEALTHY_LOSS
        case Kind.FAILOVERS | Kind.DEPLOYS:
            return figure.value > 0


def _is_in_time(request: Request) -> bool:
    return request.outcome == SERVED and request.took_s - request.work.idle_s <= IN_TIME_S


def _compute_share_in_time(requests: Sequence[Request]) -> float:
    return sum(map(_is_in_time, requests)) / len(requests)


def _count_outcomes(requests: Sequence[Request]) -> str:
    counts = Counter(request.outcome for request in requests)
    return ", ".join(f"{outcome} x{count}" for outcome, count in counts.most_common())


def _compute_flood(recording: Recording) -> Figure:
    requests = recording.list_measured()
    ordinary = [request for request in requests if not request.is_added]
    flood = [request for request in requests if request.is_added]
    share = _compute_share_in_time(ordinary)
    late_s = [request.began_s - recording.begins_s for request in ordinary if not _is_in_time(request)]
    when = f", the others from {min(late_s):.1f} to {max(late_s):.1f} s" if late_s else ""
    details = f"of {len(ordinary)} ordinary requests in time{when}; the flood got {_count_outcomes(flood)}"
    return Figure(share, f"{share:.1%}", details)


def _compute_used_capacity(server: Server, requests: Sequence[Request], begins_s: float, ends_s: float) -> float:
    """Return how busy the timely answers of this period have kept the bottleneck.  So cheap pages count less."""
    works = [
        request.work
        for request in requests
        if _is_in_time(request) and begins_s <= request.began_s + request.took_s < ends_s
    ]
    in_processes_s = sum(work.compute_s for work in works) / server.processes
    in_slots_s = sum(work.total_s for work in works) / server.slots
    return max(in_processes_s, in_slots_s) / (ends_s - begins_s)


def _compute_crowd(server: Server, recording: Recording, begins_s: float) -> Figure:
    share = _compute_used_capacity(server, recording.requests, begins_s, recording.ends_s)
    return Figure(share, f"{share:.1%}", f"of the capacity in time; {_count_outcomes(recording.list_measured())}")


def _compute_failover_in_crowd(server: Server, recording: Recording) -> Figure:
    recovered_s = recording.ends_s - CROWD_AFTER_FAILOVER_S
    figure = _compute_crowd(server, recording, recovered_s)
    before = _compute_used_capacity(server, recording.requests, recovered_s - RECOVERY_S, recovered_s)
    return Figure(
        figure.value, figure.text, f"{figure.details}; {before:.1%} in the new primary's first {RECOVERY_S:g} s"
    )


def _compute_recovery(recording: Recording, stall_ends_s: float) -> Figure:
    """The site has recovered after the last second in which too many new visitors have waited."""
    requests = recording.list_measured()
    visits_by_second: dict[int, list[Request]] = {}
    for request in requests:
        if not request.is_retry and request.began_s >= stall_ends_s:
            visits_by_second.setdefault(int(request.began_s - stall_ends_s), []).append(request)
    bad_seconds = [
        second for second, visits in visits_by_second.items() if _compute_share_in_time(visits) < _RECOVERED_SHARE
    ]
    recovery_s = max(bad_seconds, default=-1) + 1
    watched_s = round(recording.ends_s - stall_ends_s)
    details = f"until it has recovered; {_count_outcomes(requests)}"
    if recovery_s > watched_s - _LEAST_CALM_S:
        return Figure(math.inf, f">{watched_s - _LEAST_CALM_S} s", details)
    return Figure(recovery_s, f"{recovery_s} s", details)


def compute_stall_run_s(stall_s: float) -> float:
    """Return the shortest measurement that can show the goal."""
    return stall_s + RECOVERY_S + _LEAST_CALM_S


def _compute_health(recording: Recording) -> Figure:
    requests = recording.list_measured()
    share = _compute_share_in_time(requests)
    delays_s = sorted(request.took_s - request.work.total_s for request in requests if request.outcome == SERVED)
    details = f"of all {len(requests)} requests in time; {_count_outcomes(requests)}"
    if delays_s:
        median_ms, high_ms = (1000 * delays_s[int(rank * len(delays_s))] for rank in (0.5, 0.99))
        details += f"; delayed by {median_ms:.0f} ms, 1 % by over {high_ms:.0f} ms"
    return Figure(share, f"{share:.1%}", details)


def _count_failures(recording: Recording) -> Figure:
    requests = recording.list_measured()
    failures = sum(request.outcome != SERVED for request in requests)
    longest_s = max(request.took_s for request in requests)
    return Figure(failures, f"{failures} failed", f"of {_count_outcomes(requests)}; the longest took {longest_s:.1f} s")
