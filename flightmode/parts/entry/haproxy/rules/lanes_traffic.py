"""Finds the client and the page that hold most of the application's time, and who is refused.  Pure.

It judges by time and not by the number of requests, because a few slow ones occupy more threads
than many quick ones.
"""

import re
from collections import Counter, deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from ipaddress import ip_network
from typing import Final

from flightmode.model.web.access_log import HeavyTraffic, LoggedRequest
from flightmode.parts.entry.haproxy.rules.stats import WINDOW_S

_SLICE_S: Final = 10.0
_MOST_NAMES: Final = 2000
"""For each slice.  A crawler's addresses and paths must not fill the memory."""
_LEAST_REQUESTS: Final = 5
_LEAST_MS: Final = 30_000
"""Less than half a thread in a minute is no load, whatever its share."""
_LEAST_SHARE: Final = 1 / 3
_LONGEST_PAGE: Final = 80
_REFUSED: Final = 503
_SEGMENT_WITH_DIGIT: Final = re.compile(r"/[^/0-9]*[0-9][^/]*")


@dataclass(slots=True)
class _TimeSlice:
    began_s: float
    total_ms: int = 0
    waited_ms: dict[str, int] = field(default_factory=dict)
    requests: dict[str, int] = field(default_factory=dict)


class WaitingTimes:
    """Sums up the last minute's waiting time, by client or by page."""

    def __init__(self) -> None:
        self._slices: deque[_TimeSlice] = deque(maxlen=round(WINDOW_S / _SLICE_S))

    def add(self, waits: Iterable[tuple[str, int]], now_s: float) -> None:
        """Count requests that have ended.  Each has a name, and the milliseconds that it has waited."""
        if not self._slices or now_s - self._slices[-1].began_s >= _SLICE_S:
            self._slices.append(_TimeSlice(now_s))
        newest = self._slices[-1]
        for name, waited_ms in waits:
            newest.total_ms += waited_ms
            if name in newest.requests:
                newest.waited_ms[name] += waited_ms
                newest.requests[name] += 1
            elif len(newest.requests) < _MOST_NAMES:
                newest.waited_ms[name] = waited_ms
                newest.requests[name] = 1

    def find_heaviest(self, now_s: float) -> HeavyTraffic | None:
        """Return the name with the most time, if it stands out."""
        recent = [piece for piece in self._slices if now_s - piece.began_s <= WINDOW_S]
        waited_ms: Counter[str] = Counter()
        for piece in recent:
            waited_ms.update(piece.waited_ms)
        if not waited_ms:
            return None
        name, heaviest_ms = waited_ms.most_common(1)[0]
        requests = sum(piece.requests.get(name, 0) for piece in recent)
        total_ms = sum(piece.total_ms for piece in recent)
        if requests < _LEAST_REQUESTS or heaviest_ms < max(_LEAST_MS, _LEAST_SHARE * total_ms):
            return None
        return HeavyTraffic(name, requests, round(100 * heaviest_ms / total_ms))


@dataclass(slots=True)
class _RefusalSlice:
    began_s: float
    total: int = 0
    by_program: Counter[tuple[str, str]] = field(default_factory=Counter)


class Refusals:
    """Tells whether the last minute's 503s went to one program, or to many customers.

    A program has one address and one User-Agent.  A request that a proxy has relayed may be anybody's,
    and so may one whose line was lost.
    """

    def __init__(self) -> None:
        self._slices: deque[_RefusalSlice] = deque(maxlen=round(WINDOW_S / _SLICE_S) + 1)

    def add(self, requests: Sequence[LoggedRequest], lost: int, now_s: float) -> None:
        """Count requests that have ended, and the lost lines."""
        if not requests and not lost:
            return
        if not self._slices or now_s - self._slices[-1].began_s >= _SLICE_S:
            self._slices.append(_RefusalSlice(now_s))
        newest = self._slices[-1]
        refused = [request for request in requests if request.status == _REFUSED]
        newest.total += len(refused) + lost
        for request in refused:
            program = (name_client(request.client), request.user_agent)
            if not request.is_relayed and (program in newest.by_program or len(newest.by_program) < _MOST_NAMES):
                newest.by_program[program] += 1

    def count_others(self, now_s: float) -> int | None:
        """Return how many did not go to the program that got most.  None: no request is known."""
        recent = [piece for piece in self._slices if now_s - piece.began_s <= WINDOW_S + _SLICE_S]
        if not recent:
            return None
        by_program: Counter[tuple[str, str]] = Counter()
        for piece in recent:
            by_program.update(piece.by_program)
        return sum(piece.total for piece in recent) - max(by_program.values(), default=0)


@lru_cache(maxsize=_MOST_NAMES)
def name_client(address: str) -> str:
    """Return the client that has this address.  An IPv6 client has a whole /64."""
    if ":" not in address or "." in address:
        return address.rpartition(":")[2]
    return str(ip_network(f"{address}/64", strict=False))


@lru_cache(maxsize=_MOST_NAMES)
def name_page(path: str) -> str:
    """Return the page of a masked path.  A segment with a digit is taken for an ID, so all orders are one page."""
    return _SEGMENT_WITH_DIGIT.sub("/*", path)[:_LONGEST_PAGE]
