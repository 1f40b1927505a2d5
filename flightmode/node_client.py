"""The client of the nodes' API, for the long-running processes and the demo.

Commands use `operations/clients/https.py`, because aiohttp takes long to load.
"""

import asyncio
import json
import ssl
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Self

import aiohttp

from flightmode.errors import FlightmodeError


@dataclass(frozen=True, slots=True)
class NodeReply:
    """A node's answer.  Without one, `status` is 0."""

    status: int
    body: bytes
    problem: str
    """Empty after a success.  It never quotes the body, which may hold a key."""

    def parse_json(self) -> Any:
        """Return the JSON, whatever the status.  None if there is none."""
        try:
            return json.loads(self.body)
        except ValueError:
            return None


class NodeApiClient:
    """Keeps its connections open until `close`.  A failed request is a reply with a `problem`, and never raises."""

    def __init__(
        self,
        get_tls: Callable[[], ssl.SSLContext],
        keep_alive_s: float = 15.0,
        content_type: str = "application/json",
        read_token: Callable[[], str] | None = None,
    ) -> None:
        """Each request calls `get_tls` and `read_token`, so that it uses a renewed certificate or token."""
        self._get_tls, self._keep_alive_s = get_tls, keep_alive_s
        self._content_type = content_type
        self._read_token = read_token
        self._session: aiohttp.ClientSession | None = None

    async def get(self, url: str, within_s: float) -> NodeReply:
        return await self._request(url, None, within_s)

    async def post(self, url: str, body: bytes, within_s: float) -> NodeReply:
        return await self._request(url, body, within_s)

    async def all(self, urls: Iterable[str], within_s: float, body: bytes | None = None) -> list[NodeReply]:
        """GET all URLs at once, or POST the JSON in `body` to them."""
        return await asyncio.gather(*(self._request(url, body, within_s) for url in urls))

    async def close(self) -> None:
        """Close the connections.  May be repeated."""
        session, self._session = self._session, None
        if session is not None:
            await session.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _request(self, url: str, body: bytes | None, within_s: float) -> NodeReply:
        if self._session is None:
            self._session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(keepalive_timeout=self._keep_alive_s))
        method, headers = ("GET", {}) if body is None else ("POST", {"Content-Type": self._content_type})
        try:
            if self._read_token is not None:
                headers["Authorization"] = f"Bearer {self._read_token()}"
            request = self._session.request(method, url, data=body, headers=headers, ssl=self._get_tls())
            async with asyncio.timeout(within_s), request as reply:
                return NodeReply(reply.status, await reply.read(), "" if reply.status < 300 else f"HTTP {reply.status}")
        except (aiohttp.ClientError, OSError, ValueError, FlightmodeError) as failure:
            return NodeReply(0, b"", str(failure) or "no answer in time")
