"""Posts an entry's reports to the nodes, and takes their orders."""

import asyncio
import json
import ssl
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import aiohttp
import structlog

from flightmode.errors import FlightmodeError, RecordUnreadable
from flightmode.model.entry import REPORT_PATH, EntryOrders, EntryReport
from flightmode.pki.tls_contexts import ReloadingClientTls
from flightmode.store import codec

_log = structlog.get_logger("entry.nodes")

_WITHIN_S: Final = 4.0


class EntryReportSender:
    """Talks to each node by itself, so that a silent one delays no other."""

    def __init__(self, tls_dir: Path, take: Callable[[EntryOrders], None]) -> None:
        self._tls, self._take = ReloadingClientTls(tls_dir, "client"), take
        self._session: aiohttp.ClientSession | None = None
        self._posts: dict[str, asyncio.Task[None]] = {}
        self._whys: dict[str, str] = {}

    def post_to_nodes(self, urls: Sequence[str], report: EntryReport, witnesses: Sequence[str] = ()) -> None:
        """Start to send the report to each node that is not busy with the previous one.

        The orders of `witnesses` are dropped.  They could name another ACME account.
        """
        body = json.dumps({"report": codec.to_data(report)}).encode()
        for url in urls:
            if url not in self._posts or self._posts[url].done():
                self._posts[url] = asyncio.create_task(self._post_to_node(url, body, url not in witnesses))

    async def close(self) -> None:
        """End the posts under way, and close the connections."""
        for each in self._posts.values():
            each.cancel()
        await asyncio.gather(*self._posts.values(), return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    async def _post_to_node(self, url: str, body: bytes, obeys: bool) -> None:
        why, orders = "", None
        try:
            orders = await self._request_orders(url, body, self._tls.current_context())
        except (RecordUnreadable, ValueError, KeyError, TypeError):
            # The error may quote the answer, which may hold a private key.
            why = "its answer can't be read"
        except (aiohttp.ClientError, OSError, FlightmodeError) as wrong:
            why = str(wrong) or "no answer in time"
        if why != self._whys.get(url, ""):
            self._whys[url] = why
            if why:
                _log.warning("a node does not take this entry's reports", node=url, why=why)
            else:
                _log.info("a node takes this entry's reports again", node=url)
        if orders is not None and obeys:
            self._take(orders)

    async def _request_orders(self, url: str, body: bytes, tls: ssl.SSLContext) -> EntryOrders | None:
        if self._session is None:
            self._session = aiohttp.ClientSession(headers={"Content-Type": "application/json"})
        async with asyncio.timeout(_WITHIN_S), self._session.post(f"{url}{REPORT_PATH}", data=body, ssl=tls) as reply:
            answer = await reply.read()
            reply.raise_for_status()
        orders = json.loads(answer)["orders"]
        return None if orders is None else codec.from_data(EntryOrders, orders)
