"""Posts an entry's reports to the nodes, and takes their orders.

It does without `node_client.py`, because aiohttp would take a quarter of the controller's memory.
"""

import asyncio
import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import structlog

from flightmode.errors import FlightmodeError, RecordUnreadable
from flightmode.model.web.entry import NEWS_PATH, REPORT_PATH, EntryOrders, EntryReport, OrdersAnswer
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
        self._links: dict[tuple[str, str], HttpsConnection] = {}
        """By the node's URL and the path."""
        self._posts: dict[str, asyncio.Task[None]] = {}
        self._waits: dict[str, asyncio.Task[None]] = {}
        self._announced: int | None = None
        self._problems: dict[str, str] = {}

    def post_to_nodes(self, urls: Sequence[str], report: EntryReport, witnesses: Sequence[str] = ()) -> None:
        """Start to send the report to each node that is not busy with the previous one.

        The orders of `witnesses` are dropped.  They could name another ACME account.
        """
        body = json.dumps({"report": codec.to_data(report)}).encode()
        for url in urls:
            if url not in self._posts or self._posts[url].done():
                self._posts[url] = start_reported_task(self._post_to_node(url, body, url not in witnesses))

    def watch_wishes(self, urls: Sequence[str], known: int, on_news: Callable[[], None]) -> None:
        """Long-poll each node.  Call `on_news` once for each revision of the wishes that is newer than `known`.

        The wishes themselves come only with the answer to the next report.
        """
        for url in urls:
            if url not in self._waits or self._waits[url].done():
                self._waits[url] = start_reported_task(self._wait_for_news(url, known, on_news))

    async def _wait_for_news(self, url: str, known: int, on_news: Callable[[], None]) -> None:
        # The reports go on, and log what is wrong with a node.  An older one lacks this route.
        with suppress(OSError, FlightmodeError, ValueError, LookupError, TypeError):
            async with asyncio.timeout(_WITHIN_S):
                link = self._link_to(url, NEWS_PATH)
                _, answer = await link.request("GET", f"{NEWS_PATH}?known={known}", b"", connect_s=_WITHIN_S)
            revision = int(json.loads(answer)["revision"])
            if revision > known and revision != self._announced:
                self._announced = revision
                on_news()

    async def close(self) -> None:
        """End the requests under way, and close the connections."""
        requests = (*self._posts.values(), *self._waits.values())
        for request in requests:
            request.cancel()
        await asyncio.gather(*requests, return_exceptions=True)
        for link in self._links.values():
            link.close()

    def _link_to(self, url: str, path: str) -> HttpsConnection:
        """Return the node's connection for one kind of request.  A renewed certificate gets a new one."""
        tls = self._tls.current_context()
        link = self._links.get((url, path))
        if link is None or link.tls is not tls:
            if link is not None:
                link.close()
            address = urlsplit(url)
            link = HttpsConnection(address.hostname or "", address.port or 443, tls)
            self._links[url, path] = link
        return link

    async def _send_report(self, url: str, body: bytes) -> tuple[str, bytes]:
        """Return the problem, if any, and the answer.  The problem never quotes the answer."""
        try:
            async with asyncio.timeout(_WITHIN_S):
                link = self._link_to(url, REPORT_PATH)
                status, answer = await link.request("POST", REPORT_PATH, body, connect_s=_WITHIN_S)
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
