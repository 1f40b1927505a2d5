"""Asks the other nodes about proxies and web entries that this node misses.

A proxy that reaches one node is alive.  Without this, a broken link would raise an alarm on one
node only, and a restarted node would forget that a proxy has died.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence
from typing import TypeVar

import structlog
from pydantic import BaseModel

from flightmode.api.routes.traffic_reports import TrafficAnswer
from flightmode.api.state.report_inbox import ReportInbox
from flightmode.model.entry_overview import PATH as ENTRY_PATH
from flightmode.model.proxy_traffic import EVERY_S, PATH
from flightmode.node_client import NodeApiClient
from flightmode.parts.entry.api.routes import EntryAnswer

_log = structlog.get_logger("api.peers")

_WITHIN_S = 2.0

Kind = TypeVar("Kind", bound=BaseModel)


async def poll_peer_reports(inbox: ReportInbox, urls: Sequence[str], tls: ssl.SSLContext) -> None:
    """Ask once at the start, and then while a report is late, until cancelled."""

    def hear_proxies(answer: TrafficAnswer) -> None:
        for each in answer.proxies:
            inbox.record_proxy_report(each)

    def hear_entries(answer: EntryAnswer) -> None:
        assert inbox.entries is not None
        for each in answer.root.entries:
            inbox.entries.store_report(each)

    async with NodeApiClient(lambda: tls) as session:
        is_first = True
        while True:
            asking = []
            if is_first or inbox.has_late_proxy_report():
                asking += [_fetch_peer_report(session, url + PATH, TrafficAnswer, hear_proxies) for url in urls]
            if inbox.entries is not None and inbox.entries.has_late_report():
                asking += [_fetch_peer_report(session, url + ENTRY_PATH, EntryAnswer, hear_entries) for url in urls]
            await asyncio.gather(*asking)
            is_first = False
            await asyncio.sleep(EVERY_S / 2)


async def _fetch_peer_report(session: NodeApiClient, url: str, kind: type[Kind], hear: Callable[[Kind], None]) -> None:
    reply = await session.get(url, _WITHIN_S)
    try:
        answer = kind.model_validate_json(reply.body)
    except ValueError as failure:
        _log.debug("a node does not say what it has heard", url=url, why=reply.problem or str(failure))
        return
    hear(answer)
