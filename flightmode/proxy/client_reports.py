"""Reports clients that get no server to the nodes, which then alert people.

Only while some of them wait or are turned away.  A proxy whose clients are served is silent.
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
"""How many looks make the last minute."""
_WAITS_S: Final = 1.0
_WITHIN_S: Final = 3.0
_LONGEST: Final = 300


@dataclass(frozen=True, slots=True)
class Complaint:
    """As `POST /clients` of a node takes it."""

    turned_away: int
    waits_s: float
    served: bool
    why: str


def complaint(before: Mapping[str, Any], now: Mapping[str, Any]) -> Complaint | None:
    """From two looks at the data path's counts; None: there is nothing to complain of.

    Who shows a wrong password, or is no client at all, is not turned away by us.  While an operator
    pauses or drains the proxy its clients wait because they are to.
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
    """Who waited in vain, and who found no room (class 53 of SQLSTATEs)."""
    refused: Mapping[str, int] = seen["logins"]["refused"]
    no_room = sum(count for sqlstate, count in refused.items() if sqlstate.startswith("53"))
    return no_room + int(seen["holds"]["expired"])


def _transactions(seen: Mapping[str, Any]) -> int:
    return sum(int(each["transactions"]) for each in seen["pools"])


async def complain(stats: Callable[[], str], tell: Callable[[Complaint], Awaitable[None]]) -> None:
    """Until cancelled.  Whatever goes wrong here costs no client anything."""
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
    """Whether one of these nodes has heard it: the first that answers is enough."""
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
