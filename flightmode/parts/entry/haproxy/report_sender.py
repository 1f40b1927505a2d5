"""Posts an entry's reports to the nodes, and takes their orders.

It does without `node_client.py`, because aiohttp would take a quarter of the controller's memory.
"""

import asyncio
import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import structlog

from flightmode.errors import FlightmodeError, RecordUnreadable
from flightmode.model.web.entry import REPORT_PATH, EntryOrders, EntryReport, OrdersAnswer
from flightmode.operations.clients.https import HttpsConnection
from flightmode.pki.tls_contexts import ReloadingClientTls
from flightmode.process.background_tasks import start_reported_task
from flightmode.store import codec

_log = structlog.get_logger("entry.nodes")

_WITHIN_S: Final = 4.0


class EntryReportSender:
    """Talks to each node by itself, so that a silent one delays no other."""

    def __init__(self, tls_dir: Path, take: Callable[[EntryOrders], None]) -> None:
        self._tls = ReloadingClientTls(tls_dir, "client")
        self._take = take
        self._links: dict[str, HttpsConnection] = {}
        self._posts: dict[str, asyncio.Task[None]] = {}
        self._problems: dict[str, str] = {}

    def post_to_nodes(self, urls: Sequence[str], report: EntryReport, witnesses: Sequence[str] = ()) -> None:
        """Start to send the report to each node that is not busy with the previous one.

        The orders of `witnesses` are dropped.  They could name another ACME account.
        """
        body = json.dumps({"report": codec.to_data(report)}).encode()
        for url in urls:
            if url not in self._posts or self._posts[url].done():
                self._posts[url] = start_reported_task(self._post_to_node(url, body, url not in witnesses))

    async def close(self) -> None:
        """End the posts under way, and close the connections."""
        for post in self._posts.values():
            post.cancel()
        await asyncio.gather(*self._posts.values(), return_exceptions=True)
        for link in self._links.values():
            link.close()

    def _link_to(self, url: str) -> HttpsConnection:
        """Return the node's connection.  A renewed certificate gets a new one."""
        tls = self._tls.current_context()
        link = self._links.get(url)
        if link is None or link.tls is not tls:
            if link is not None:
                link.close()
            address = urlsplit(url)
            link = HttpsConnection(address.hostname or "", address.port or 443, tls)
            self._links[url] = link
        return link

    async def _send_report(self, url: str, body: bytes) -> tuple[str, bytes]:
        """Return the problem, if any, and the answer.  The problem never quotes the answer."""
        try:
            async with asyncio.timeout(_WITHIN_S):
                status, answer = await self._link_to(url).request("POST", REPORT_PATH, body, connect_s=_WITHIN_S)
        except (OSError, FlightmodeError) as failure:
            return str(failure) or "no answer in time", b""
        except ValueError:
            return "its answer is missing or damaged", b""
        return "" if status < 300 else f"HTTP {status}", answer

    async def _post_to_node(self, url: str, body: bytes, obeys: bool) -> None:
        why, answer = await self._send_report(url, body)
        orders = None
        try:
            if not why:
                orders = codec.from_data(OrdersAnswer, json.loads(answer)).orders
        except RecordUnreadable, ValueError:
            # The error may quote the answer, which may hold a private key.
            why = "its answer can't be read"
        if why != self._problems.get(url, ""):
            self._problems[url] = why
            if why:
                _log.warning("a node does not take this entry's reports", node=url, why=why)
            else:
                _log.info("a node takes this entry's reports again", node=url)
        if orders is not None and obeys:
            self._take(orders)
