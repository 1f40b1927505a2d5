"""Reports clients that get no server to the nodes, which then alert people.

A proxy only reports while clients wait or are refused.  Otherwise it is silent.
"""

import asyncio
import json
import ssl
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final

import aiohttp
import structlog

_log = structlog.get_logger("proxy.complaining")

_EVERY_S: Final = 10.0
_WINDOW: Final = 6
"""The number of samples in one minute."""
_WAITS_S: Final = 1.0
_WITHIN_S: Final = 3.0
_LONGEST: Final = 300


@dataclass(frozen=True, slots=True)
class Complaint:
    """The body of a node's `POST /clients`."""

    turned_away: int
    waits_s: float
    served: bool
    why: str


def complaint(before: Mapping[str, Any], now: Mapping[str, Any]) -> Complaint | None:
    """Compare two samples of the data path's counters, and return a report if clients suffer.

    Wrong passwords and non-clients don't count as refused.  Neither do clients that wait because
    the operator has paused or drained the proxy.
    """
    pools: Sequence[Mapping[str, Any]] = now["pools"]
    if now["draining"] or any(each["paused"] for each in pools):
        return None
    away = _turned_away(now) - _turned_away(before)
    waits_s = max((float(each["oldest_wait_s"]) for each in pools), default=0.0)
    if away <= 0 and waits_s < _WAITS_S:
        return None
    failures = (str(each["failure"]) for each in pools if each["failure"])
    served = _transactions(now) > _transactions(before)
    return Complaint(max(away, 0), round(waits_s, 1), served, next(failures, "")[:_LONGEST])


def _turned_away(seen: Mapping[str, Any]) -> int:
    """Count the clients whose hold expired,
    and the logins refused at a limit (SQLSTATE class 53)."""
    refused: Mapping[str, int] = seen["logins"]["refused"]
    no_room = sum(count for sqlstate, count in refused.items() if sqlstate.startswith("53"))
    return no_room + int(seen["holds"]["expired"])


def _transactions(seen: Mapping[str, Any]) -> int:
    return sum(int(each["transactions"]) for each in seen["pools"])


async def complain(stats: Callable[[], str], tell: Callable[[Complaint], Awaitable[None]]) -> None:
    """Sample and report until cancelled.  Errors are only logged, so that no client is affected."""
    looks: deque[Mapping[str, Any]] = deque(maxlen=_WINDOW + 1)
    while True:
        try:
            looks.append(json.loads(await asyncio.to_thread(stats)))
            found = complaint(looks[0], looks[-1])
            if found is not None:
                await tell(found)
        except Exception:
            _log.exception("internal error while reporting unserved clients to the nodes")
        await asyncio.sleep(_EVERY_S)


async def told(urls: Sequence[str], tls: ssl.SSLContext, found: Complaint) -> bool:
    """Send the report to the first node that accepts it, and return whether one did."""
    timeout = aiohttp.ClientTimeout(total=_WITHIN_S)
    connector = aiohttp.TCPConnector(ssl=tls)
    async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
        for url in urls:
            try:
                async with session.post(f"{url}/clients", json=asdict(found)) as reply:
                    if reply.status < 300:
                        return True
            except (aiohttp.ClientError, TimeoutError, OSError):
                continue
    return False
