"""Adds the data path's statistics up to `TrafficTotals`, which never fall.  Pure."""

from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any, Final

from flightmode.model.app import jobs
from flightmode.model.drills import drill_database_name
from flightmode.model.traffic.traffic_totals import ProxyPause, TrafficTotals

_MOST_ERRORS: Final = 40
_MOST_PAUSES: Final = 16
_ECHO: Final = "25P02"
"""Follows an earlier error in the same transaction."""
_SETTLED_S: Final = 1.0
"""After this time, every thread has resumed its clients."""


class TotalsAccumulator:
    """The totals of one process.  The data path's own sums fall when a pool goes away."""

    def __init__(self, process: str) -> None:
        self._process = process
        self._last: dict[tuple[object, ...], int] = {}
        self._sums = Counter[tuple[str, Any]]()
        self._pauses: tuple[ProxyPause, ...] = ()
        self._paused_until_s = -1.0

    def add_stats(self, stats: Mapping[str, Any]) -> TrafficTotals:
        """Take `Stats` of rust/proxy/src/stats.rs, and return the totals."""
        counters = dict(_iter_counters(stats))
        for key, count in counters.items():
            before = self._last.get(key, 0)
            self._sums[str(key[0]), key[1]] += count - before if count >= before else count
        self._last = counters
        self._add_pauses(stats)
        errors = [(name, n) for (what, name), n in self._sums.items() if what == "error"]
        return TrafficTotals(
            self._process,
            round(stats["uptime_s"], 3),
            self._sums["succeeded", ""],
            sum(count for _, count in errors),
            tuple(self._sums["lasted", at] for at in range(len(stats["bounds_s"]) + 1)),
            tuple(errors[:_MOST_ERRORS]),
            self._pauses,
        )

    def _add_pauses(self, stats: Mapping[str, Any]) -> None:
        """Join the threads' pauses that overlap, and keep each once it is over."""
        joined: list[list[Any]] = []
        for each in sorted(stats["holds"].get("pauses", ()), key=lambda each: each["began_s"]):
            if each["ended_s"] <= self._paused_until_s:
                continue
            if not joined or each["began_s"] > joined[-1][1]:
                joined.append([max(each["began_s"], self._paused_until_s), 0.0, 0])
            joined[-1][1] = max(joined[-1][1], each["ended_s"])
            joined[-1][2] += each["clients"]
        for began_s, ended_s, clients in joined:
            if not stats["holds"]["now"] and stats["uptime_s"] - ended_s >= _SETTLED_S:
                pause = ProxyPause(round(began_s, 3), round(ended_s - began_s, 3), clients)
                self._pauses = (*self._pauses, pause)[-_MOST_PAUSES:]
                self._paused_until_s = ended_s


def _iter_counters(stats: Mapping[str, Any]) -> Iterator[tuple[tuple[object, ...], int]]:
    """Yield each counter.  The first two parts of its key name the sum that it belongs to.

    Drills, jobs' claims and leases are no customers.
    """
    errors: list[tuple[object, Any]] = [((), each) for each in stats["logins"]["failed"]]
    ours = (drill_database_name.DATABASE, jobs.DATABASE)
    for pool in (each for each in stats["pools"] if each["database"] not in ours):
        name = pool["database"], pool["user"]
        yield ("succeeded", "", name), pool["succeeded"]
        for at, count in enumerate(pool["lasted"]["counts"]):
            yield ("lasted", at, name), count
        errors += [(name, each) for each in pool["errors"]]
    for where, each in errors:
        if not each["by_hand"] and each["sqlstate"] != _ECHO:
            yield ("error", each["sqlstate"], where), each["count"]
