"""Makes HTTP requests to a notification provider, with a deadline, and turns every failure into `NotDelivered`.

The error tells the caller whether a retry can succeed, and how long to wait before it.  It never
contains the URL, which may contain a token.

`Ipv4FirstClient` is for ntfy, which limits its senders by IP address.  ntfy.sh counts a whole IPv6
/56 as one sender, and a hosting provider puts many customers into one such network, whereas a
machine's IPv4 address is usually its own.  Each address family has its own quota.

Source: `roles/ntfy/templates/server.yml.j2` of binwiederhier/ntfy-ansible.
"""

import asyncio
import json
import math
import socket
import time
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus
from ipaddress import ip_address
from typing import Any, Final, Self
from urllib.parse import urlsplit

import aiohttp

from flightmode.errors import NotDelivered
from flightmode.trusted_authorities import load_trusted_authorities

REQUEST_TIMEOUT_S: Final = 10.0
_FAMILY_CONNECT_TIMEOUT_S: Final = 2.5
"""The time to connect over one address family, so that a dead one leaves time for the other."""
_PREFER_IPV6_S: Final = 600.0
"""How long IPv6 is tried first after it has succeeded where IPv4 failed.  ntfy.sh bans a sender of
many refused requests."""
_DEFAULT_RETRY_AFTER_S: Final = 5.0
"""The wait after an HTTP 429 that specifies none.  By default, ntfy allows one more request by then."""
_MAX_RETRY_AFTER_S: Final = 600.0
_MAX_BODY_BYTES: Final = 1 << 20

_REQUEST_FAILURES: Final = (TimeoutError, aiohttp.ClientError, OSError, ValueError)
_CONNECT_FAILURES: Final = (aiohttp.ClientConnectorError, aiohttp.ServerTimeoutError)
"""After these, nothing has been sent, so another attempt can't deliver a message twice."""
_TRANSIENT_STATUSES: Final = frozenset((408, 425, 429))
"""The 4xx statuses after which a later attempt may succeed."""
_NTFY_DAILY_LIMIT_CODE: Final = 42908


@dataclass(frozen=True, slots=True)
class ProviderReply:
    """A provider's HTTP response."""

    status: int
    body: bytes
    retry_after: str | None = None


class ProviderHttpClient:
    """The client for the provider at one base URL.  Errors name the provider only by its `label`."""

    def __init__(self, label: str, base: str, *, headers: Mapping[str, str] | None = None) -> None:
        self.label = label
        self._base_url = base.rstrip("/")
        self._headers = dict(headers or {})
        self._sessions: dict[socket.AddressFamily, aiohttp.ClientSession] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def request(self, method: str, path: str, **options: Any) -> bytes:
        """Make a request, and return the response's body.  Raises NotDelivered unless the status is below 300."""
        reply = await self._send_request(method, path, **options)
        if reply.status >= 300:
            raise self._build_status_error(reply)
        return reply.body

    async def request_json(self, method: str, path: str, **options: Any) -> dict[str, Any]:
        """Make a request, and return the JSON object in the response.  Raises NotDelivered."""
        body = await self.request(method, path, **options)
        try:
            answer = json.loads(body)
        except ValueError:
            answer = None
        if not isinstance(answer, dict):
            raise NotDelivered(f"{self.label} did not answer with JSON")
        return answer

    async def close(self) -> None:
        """Close all connections.  A later request opens new ones."""
        while self._sessions:
            _, session = self._sessions.popitem()
            await session.close()

    async def _send_request(self, method: str, path: str, **options: Any) -> ProviderReply:
        """Return the response, whatever its status.  Raises NotDelivered if none arrives in time."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                return await self._exchange(method, path, options)
        except _REQUEST_FAILURES as failure:
            raise NotDelivered(f"{self.label} can't be reached: {type(failure).__name__}") from None

    async def _exchange(self, method: str, path: str, options: Mapping[str, Any]) -> ProviderReply:
        """Send the request over any address family.  `Ipv4FirstClient` overrides this choice."""
        return await self._exchange_over(socket.AF_UNSPEC, method, path, options)

    async def _exchange_over(
        self, family: socket.AddressFamily, method: str, path: str, options: Mapping[str, Any]
    ) -> ProviderReply:
        if family not in self._sessions:
            connect_timeout_s = None if family is socket.AF_UNSPEC else _FAMILY_CONNECT_TIMEOUT_S
            self._sessions[family] = aiohttp.ClientSession(
                headers=self._headers,
                timeout=aiohttp.ClientTimeout(connect=connect_timeout_s),
                connector=aiohttp.TCPConnector(family=family, ssl=load_trusted_authorities()),
            )
        async with self._sessions[family].request(method, self._base_url + path, **options) as response:
            return ProviderReply(response.status, await _read_body(response), response.headers.get("Retry-After"))

    def _build_status_error(self, reply: ProviderReply) -> NotDelivered:
        """Translate an unsuccessful response into an error that says whether and when to retry."""
        text = f"{self.label} refused the message: HTTP {reply.status}"
        if _read_json_number(reply.body, "code") == _NTFY_DAILY_LIMIT_CODE:
            return NotDelivered(f"{text}, the daily limit of messages is reached", daily=True, status=reply.status)

        wait_s = _parse_retry_after(reply.retry_after)
        if not wait_s:
            # Telegram says in the body how long to wait.
            wait_s = _read_json_number(reply.body, "parameters", "retry_after")
        if not wait_s and reply.status == HTTPStatus.TOO_MANY_REQUESTS:
            wait_s = _DEFAULT_RETRY_AFTER_S
        is_permanent = 400 <= reply.status < 500 and reply.status not in _TRANSIENT_STATUSES
        return NotDelivered(text, wait_s=min(wait_s, _MAX_RETRY_AFTER_S), refused=is_permanent, status=reply.status)


class Ipv4FirstClient(ProviderHttpClient):
    """Prefers IPv4, and tries the other address family if one can't connect or gets HTTP 429."""

    _prefer_ipv6_until_s = -math.inf

    async def _exchange(self, method: str, path: str, options: Mapping[str, Any]) -> ProviderReply:
        # If one family is rate-limited and the other fails, report the limit, so that the caller waits.
        rate_limited: ProviderReply | None = None
        families = self._list_families()
        for family in families:
            try:
                reply = await self._exchange_over(family, method, path, options)
            except _CONNECT_FAILURES:
                continue
            except _REQUEST_FAILURES:
                # The message may have arrived, so another attempt could deliver it twice.
                if rate_limited is None:
                    raise
                return rate_limited
            if reply.status == HTTPStatus.TOO_MANY_REQUESTS:
                rate_limited = rate_limited or reply
                continue
            if reply.status >= 300:
                return rate_limited or reply
            if family is not families[0]:
                self._prefer_family(family)
            return reply

        if rate_limited is not None:
            return rate_limited
        # The network may only be slow.  This last attempt gets all the time that is left.
        return await super()._exchange(method, path, options)

    def _list_families(self) -> tuple[socket.AddressFamily, ...]:
        """Return the address families in the order in which to try them.  An IP address leaves no choice."""
        if _is_ip_address(urlsplit(self._base_url).hostname or ""):
            return ()
        if time.monotonic() < self._prefer_ipv6_until_s:
            return (socket.AF_INET6, socket.AF_INET)
        return (socket.AF_INET, socket.AF_INET6)

    def _prefer_family(self, family: socket.AddressFamily) -> None:
        """Try this family first from now on.  A preference for IPv6 expires."""
        if family is socket.AF_INET6:
            self._prefer_ipv6_until_s = time.monotonic() + _PREFER_IPV6_S
        else:
            self._prefer_ipv6_until_s = -math.inf


async def _read_body(response: aiohttp.ClientResponse) -> bytes:
    """Read the body up to the size limit.  One read is not enough, because ntfy sends line by line."""
    body = bytearray()
    async for chunk in response.content.iter_any():
        body += chunk
        if len(body) >= _MAX_BODY_BYTES:
            break
    return bytes(body[:_MAX_BODY_BYTES])


def _parse_retry_after(header: str | None) -> float:
    """Return the seconds in a Retry-After header.  A date counts as 0: the next attempt comes soon enough."""
    if header is None or not header.strip().isdigit():
        return 0.0
    return float(header)


def _read_json_number(body: bytes, *keys: str) -> float:
    """Return the positive number at that path in a JSON body, or 0 if there is none."""
    try:
        value = json.loads(body)
        for key in keys:
            value = value[key]
    except ValueError, KeyError, TypeError:
        return 0.0
    return float(value) if isinstance(value, int | float) and value > 0 else 0.0


def _is_ip_address(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
