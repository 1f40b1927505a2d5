"""Posts an entry's reports to the nodes, and takes their orders."""

import asyncio
import json
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

import structlog

from flightmode.errors import RecordUnreadable
from flightmode.model.entry import REPORT_PATH, EntryOrders, EntryReport
from flightmode.node_client import NodeApiClient
from flightmode.pki.tls_contexts import ReloadingClientTls
from flightmode.store import codec

_log = structlog.get_logger("entry.nodes")

_WITHIN_S: Final = 4.0


class EntryReportSender:
    """Talks to each node by itself, so that a silent one delays no other."""

    def __init__(self, tls_dir: Path, take: Callable[[EntryOrders], None]) -> None:
        self._client, self._take = NodeApiClient(ReloadingClientTls(tls_dir, "client").current_context), take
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
        await self._client.close()

    async def _post_to_node(self, url: str, body: bytes, obeys: bool) -> None:
        reply = await self._client.post(url + REPORT_PATH, body, _WITHIN_S)
        why, orders = reply.problem, None
        try:
            if not why and (data := reply.parse_json()["orders"]) is not None:
                orders = codec.from_data(EntryOrders, data)
        except (RecordUnreadable, ValueError, KeyError, TypeError):
            # The error may quote the answer, which may hold a private key.
            why = "its answer can't be read"
        if why != self._whys.get(url, ""):
            self._whys[url] = why
            if why:
                _log.warning("a node does not take this entry's reports", node=url, why=why)
            else:
                _log.info("a node takes this entry's reports again", node=url)
        if orders is not None and obeys:
            self._take(orders)
