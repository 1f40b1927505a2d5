"""Reads the cluster's status from the nodes' APIs."""

import asyncio
import json
import ssl
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Final

import aiohttp
import structlog

from flightmode.alert.offline_merge import OfflineBook
from flightmode.errors import RecordUnreadable
from flightmode.model.node_contact import STALE_S
from flightmode.model.status import Status
from flightmode.store import codec

_log = structlog.get_logger("steward.status_client")

_WITHIN_S: Final = 3.0
_ALIVE_WITHIN_S: Final = 1.5
_FAILURES: Final = (aiohttp.ClientError, TimeoutError, OSError, ValueError)


class ApiStatusClient:
    """The HTTPS client through which the alert duties query the nodes."""

    def __init__(self, me: str, urls: Mapping[str, str], tls: ssl.SSLContext) -> None:
        """`urls`: the base URL of each node's API, by name."""
        self._me, self._urls, self._tls = me, urls, tls

    async def status(self) -> Status | None:
        """Return the first fresh status that has findings, or else the least stale one.

        This node is asked first, because another may not see what is cut off from here.  If its
        agent hangs, its status is stale and the next node's counts.
        """
        others = []
        async with aclosing(self._query_nodes_in_turn("/status", dict)) as answers:
            async for answer in answers:
                try:
                    found = codec.from_data(Status, answer)
                except RecordUnreadable as wrong:
                    _log.warning("the status of a node can't be read", why=wrong.message)
                    continue
                if found.age_s <= STALE_S and found.findings is not None:
                    return found
                others.append(found)
        return min(others, key=lambda each: each.age_s, default=None)

    async def ask(self, path: str) -> Any:
        """Return the first valid answer, starting with this node.  None if no node answers."""
        async with aclosing(self._query_nodes_in_turn(path, dict, list)) as answers:
            return await anext(answers, None)

    async def _query_nodes_in_turn(self, path: str, *kinds: type) -> AsyncGenerator[Any, None]:
        async with self._open_session(_WITHIN_S) as session:
            for node in sorted(self._urls, key=lambda name: name != self._me):
                found = await _fetch_json(session, self._urls[node] + path, *kinds)
                if found is not None and "error" not in found:
                    yield found

    async def is_sending(self, node: str) -> bool:
        """Whether that node can send alerts.

        An older version doesn't report this, so any answer counts as yes.  A node whose agent hangs
        counts as no, because two senders are better than none.
        """
        async with self._open_session(_ALIVE_WITHIN_S) as session:
            found = await _fetch_json(session, f"{self._urls[node]}/health", dict)
        return found is not None and "error" not in found and found.get("speaks") is not False

    async def fetch_alert_books(self, nodes: Collection[str]) -> Sequence[OfflineBook]:
        """Fetch the alert books of all these nodes in parallel.

        Older versions have none to give.
        """
        async with self._open_session(_ALIVE_WITHIN_S) as session:
            urls = [f"{self._urls[name]}/alerts/copy" for name in nodes]
            answers = await asyncio.gather(*(_fetch_json(session, url, dict) for url in urls))
        return [each for each in map(_parse_offline_book, answers) if each is not None]

    async def get_from_all(self, path: str) -> Sequence[Mapping[str, Any]]:
        """Ask all nodes in parallel, and return the answers that are no errors."""
        async with self._open_session(_ALIVE_WITHIN_S) as session:
            asking = (_fetch_json(session, url + path, dict) for url in self._urls.values())
            answers = await asyncio.gather(*asking)
        return [each for each in answers if each is not None and "error" not in each]

    async def post_to_all(self, path: str, body: Mapping[str, Any]) -> None:
        """Post a report to every node.  A node that does not take it gets the next one."""

        async def post(session: aiohttp.ClientSession, node: str) -> None:
            try:
                async with session.post(self._urls[node] + path, json=body) as reply:
                    reply.raise_for_status()
            except _FAILURES as failure:
                _log.debug("a node did not take a report", node=node, why=str(failure))

        async with self._open_session(_ALIVE_WITHIN_S) as session:
            await asyncio.gather(*(post(session, node) for node in self._urls))

    def _open_session(self, within_s: float) -> aiohttp.ClientSession:
        timeout = aiohttp.ClientTimeout(total=within_s)
        connector = aiohttp.TCPConnector(ssl=self._tls)
        return aiohttp.ClientSession(connector=connector, timeout=timeout)


def _parse_offline_book(answer: Mapping[str, Any] | None) -> OfflineBook | None:
    """Parse an alert book.  Returns None if it is invalid, or only readable by a newer version."""
    if answer is None:
        return None
    try:
        return codec.from_data(OfflineBook, answer)
    except RecordUnreadable:
        return None


async def _fetch_json(session: aiohttp.ClientSession, url: str, *kinds: type) -> Any:
    """Fetch JSON, whatever the HTTP status.

    Returns None on failure, or if it is none of `kinds`.
    """
    try:
        async with session.get(url) as reply:
            found = json.loads(await reply.read())
    except _FAILURES:
        return None
    return found if isinstance(found, kinds) else None
