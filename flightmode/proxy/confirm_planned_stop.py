"""Confirms a planned stop to the leader: this proxy holds new transactions, and the open ones end.

The leader waits for that, and so need not guess how long the proxies take.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

import structlog

from flightmode.model.traffic.proxy_stop_confirmations import StopConfirmation
from flightmode.proxy.topology import TopologyUpdate

_log = structlog.get_logger("proxy.stopping")

_POLL_S: Final = 0.005
_AGAIN_S: Final = 0.25
"""An unchanged confirmation is repeated this often, because the leader may have missed it."""


def confirmation_from_stats(stats: dict[str, Any], shards: int, process: str) -> StopConfirmation | None:
    """Return what the data path's statistics prove, or None if they don't prove that it holds.

    A server that is in use counts as an open transaction, because a statement may be on its way.
    That includes a reader's server on a standby.  The leader then watches PostgreSQL for a moment.
    """
    known = stats["topology"]
    if stats["shards"] < shards or not known["parting"]:
        return None
    busy = any(pool["servers_active"] or pool["clients_active"] for pool in stats["pools"])
    return StopConfirmation(process, known["term"], known["revision"], idle=not busy)


class StopConfirmer:
    """Confirms each planned stop.

    `stats` returns the data path's statistics, which must cover `shards` threads.  `tell` sends a
    confirmation to the named node.
    """

    def __init__(
        self,
        stats: Callable[[], str],
        shards: int,
        process: str,
        tell: Callable[[str, StopConfirmation], Awaitable[None]],
    ) -> None:
        self._stats, self._shards, self._process, self._tell = stats, shards, process, tell
        self._leader = ""
        self._parting = asyncio.Event()

    def on_topology_update(self, news: TopologyUpdate) -> None:
        """Call this after the data path was given the news.

        Each of its threads then applies the news before it answers the next question.
        """
        if news.parting and news.primary is not None:
            self._leader = news.primary
            self._parting.set()
        else:
            self._parting.clear()

    async def run(self) -> None:
        """Confirm until cancelled.  An error is only logged, so that no client is affected."""
        while True:
            await self._parting.wait()
            try:
                await self._send_confirmations()
            except Exception:
                _log.exception("internal error while confirming a planned stop")
                await asyncio.sleep(_AGAIN_S)

    async def _send_confirmations(self) -> None:
        now_s = asyncio.get_running_loop().time
        was_idle, again_s = None, 0.0
        while self._parting.is_set():
            stats = json.loads(await asyncio.to_thread(self._stats))
            said = confirmation_from_stats(stats, self._shards, self._process)
            if said is not None and (said.idle != was_idle or now_s() >= again_s):
                was_idle, again_s = said.idle, now_s() + _AGAIN_S
                await self._tell(self._leader, said)
            await asyncio.sleep(_AGAIN_S if was_idle else _POLL_S)
