"""Asks the other nodes for the reports that this node misses.

A proxy that reaches one node is alive.  Without this, a broken link would raise an alarm on one
node only, and a restarted node would forget that a proxy has died.
"""

import asyncio
import ssl
from collections.abc import Callable, Sequence

import structlog
from pydantic import BaseModel

from flightmode.api.routes.traffic_reports import TrafficAnswer
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.model.traffic.proxy_traffic import EVERY_S, PATH
from flightmode.node_client import NodeApiClient

_log = structlog.get_logger("api.peers")

_WITHIN_S = 2.0


async def poll_proxy_reports(inbox: ReportInbox, peers: Sequence[str], tls: ssl.SSLContext) -> None:
    """Ask once at the start, and then while a proxy's report is late, until cancelled."""

    def accept(answer: TrafficAnswer) -> None:
        for each in answer.proxies:
            inbox.record_proxy_report(each)

    await poll_peers([url + PATH for url in peers], tls, TrafficAnswer, inbox.has_late_proxy_report, accept)


async def poll_peers[Kind: BaseModel](
    urls: Sequence[str],
    tls: ssl.SSLContext,
    kind: type[Kind],
    is_late: Callable[[], bool],
    accept: Callable[[Kind], None],
) -> None:
    """GET the URLs once at the start, and then while a report `is_late`, until cancelled."""

    async def fetch(url: str) -> None:
        reply = await client.get(url, _WITHIN_S)
        try:
            answer = kind.model_validate_json(reply.body)
        except ValueError as failure:
            _log.debug("a node does not say what it has heard", url=url, why=reply.problem or str(failure))
        else:
            accept(answer)

    async with NodeApiClient(lambda: tls) as client:
        await asyncio.gather(*map(fetch, urls))
        while True:
            await asyncio.sleep(EVERY_S / 2)
            if is_late():
                await asyncio.gather(*map(fetch, urls))
