"""Queries the nodes' APIs for the steward's duties: the cluster's status, and what other nodes have sent.

The APIs also answer while etcd is unavailable, which is when alerting needs them most.
"""

import json
import ssl
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from contextlib import aclosing
from typing import Any, Final

import structlog

from flightmode.alerts.rules.offline import OfflineBook
from flightmode.errors import RecordUnreadable
from flightmode.model.hosts.api_and_ssh_address import STALE_S
from flightmode.model.monitoring.status import Status
from flightmode.node_client import NodeApiClient, NodeReply
from flightmode.store import codec

_log = structlog.get_logger("steward.status_client")

_IN_TURN_TIMEOUT_S: Final = 3.0
"""The timeout for each node when the nodes are asked one after another."""
_PARALLEL_TIMEOUT_S: Final = 1.5
"""The timeout when they are asked in parallel."""


class ApiStatusClient:
    """The HTTPS client through which the duties query the nodes."""

    def __init__(self, me: str, urls: Mapping[str, str], tls: ssl.SSLContext) -> None:
        """`urls` has the base URL of each node's API, by node name."""
        self._me = me
        self._urls = urls
        self._get_tls = lambda: tls

    async def status(self) -> Status | None:
        """Return the first fresh status, or else the least stale one.  None if no node answers.

        This node is asked first, because another node may not see what is unreachable from here.
        The next node is asked if the agent hangs, or has never read etcd.
        """
        fallbacks: list[Status] = []
        async with aclosing(self._query_nodes_in_turn("/status", dict)) as answers:
            async for answer in answers:
                try:
                    status = codec.from_data(Status, answer)
                except RecordUnreadable as error:
                    _log.warning("the status of a node can't be read", why=error.message)
                    continue
                if status.age_s <= STALE_S and not status.has_never_read_etcd:
                    return status
                fallbacks.append(status)
        return min(fallbacks, key=lambda fallback: fallback.age_s, default=None)

    async def ask(self, path: str) -> Any:
        """Return the first valid answer, starting with this node.  None if no node answers."""
        async with aclosing(self._query_nodes_in_turn(path, dict, list)) as answers:
            return await anext(answers, None)

    async def is_sending(self, node: str) -> bool:
        """Whether that node can send alerts, according to the field `speaks` of its `/health`.

        A node that does not answer, or whose agent hangs, counts as no, because two senders are better than none.
        """
        answers = await self._get_objects([node], "/health")
        return any(health.get("speaks") is not False for health in answers)

    async def fetch_alert_books(self, nodes: Collection[str]) -> Sequence[OfflineBook]:
        """Fetch the alert books of these nodes in parallel."""
        books = []
        for answer in await self._get_objects(nodes, "/alerts/copy"):
            try:
                books.append(codec.from_data(OfflineBook, answer))
            except RecordUnreadable:
                # The book is invalid, or only a newer version can read it.
                continue
        return books

    async def get_from_all(self, path: str) -> Sequence[Mapping[str, Any]]:
        """Ask all nodes in parallel, and return the answers that are not errors."""
        return await self._get_objects(self._urls, path)

    async def post_to_all(self, path: str, body: Mapping[str, Any]) -> None:
        """Post a report to every node.  There is no retry, because the next report replaces this one."""
        replies = await self._request_in_parallel(self._urls, path, json.dumps(body).encode())
        for node, reply in zip(self._urls, replies, strict=True):
            if reply.problem:
                _log.debug("a node did not take a report", node=node, why=reply.problem)

    async def _query_nodes_in_turn(self, path: str, *json_types: type) -> AsyncGenerator[Any]:
        """Yield each node's answer, this node's first, unless it is an error or of another type."""
        async with NodeApiClient(self._get_tls) as client:
            for node in sorted(self._urls, key=lambda name: name != self._me):
                reply = await client.get(self._urls[node] + path, _IN_TURN_TIMEOUT_S)
                answer = reply.parse_json()
                if type(answer) in json_types and "error" not in answer:
                    yield answer

    async def _get_objects(self, nodes: Collection[str], path: str) -> list[Mapping[str, Any]]:
        """Ask these nodes in parallel, and return the JSON objects that are not errors, whatever the HTTP status."""
        answers = [reply.parse_json() for reply in await self._request_in_parallel(nodes, path)]
        return [answer for answer in answers if isinstance(answer, dict) and "error" not in answer]

    async def _request_in_parallel(
        self, nodes: Collection[str], path: str, body: bytes | None = None
    ) -> list[NodeReply]:
        urls = [self._urls[node] + path for node in nodes]
        async with NodeApiClient(self._get_tls) as client:
            return await client.all(urls, _PARALLEL_TIMEOUT_S, body)
