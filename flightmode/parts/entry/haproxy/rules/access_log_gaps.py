"""Counts the requests that HAProxy has reported, but whose datagrams were dropped.  Pure.

Each worker numbers its datagrams.  Its threads may send them out of order, or give two the same
number.  So only the highest number is compared with how many have come.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from flightmode.model.web.access_log import LoggedRequest

_MOST_WORKERS: Final = 50


@dataclass(slots=True)
class _WorkerCount:
    highest_number: int
    accounted_for: int
    """The requests that have come, were reported as lost, or ended before the first one that came."""
    missing_before: int = 0


class LostRequests:
    """Follows the numbers of all workers."""

    def __init__(self) -> None:
        self._workers: dict[str, _WorkerCount] = {}

    def count_new(self, requests: Iterable[LoggedRequest]) -> int:
        """Return how many more are lost.  They must be missing in two calls, because they may only be late."""
        for request in requests:
            count = self._workers.get(request.worker)
            if count is None:
                count = _WorkerCount(request.number, request.number)
                self._workers[request.worker] = count
            elif request.number > count.highest_number:
                count.highest_number = request.number
            count.accounted_for += 1
        total_lost = 0
        for count in self._workers.values():
            missing = max(0, count.highest_number + 1 - count.accounted_for)
            lost = min(missing, count.missing_before)
            count.accounted_for += lost
            count.missing_before = missing - lost
            total_lost += lost
        for worker in list(self._workers)[:-_MOST_WORKERS]:
            del self._workers[worker]
        return total_lost
