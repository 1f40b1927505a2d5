"""HTTP calls to a notification provider, with a deadline and helpful errors."""

import json
from collections.abc import Mapping
from typing import Any, Final, Self

import aiohttp

from flightmode.errors import NotDelivered

WITHIN_S: Final = 10.0
_LONGEST_WAIT_S: Final = 600.0
_MOST_BYTES: Final = 1 << 20
_PASSING: Final = frozenset((408, 425, 429))
"""The 4xx codes that may be gone at a later attempt."""


class Web:
    """The provider behind one base URL.  Secrets in its URL never appear in an error."""

    def __init__(self, label: str, base: str, *, headers: Mapping[str, str] | None = None) -> None:
        self.label = label
        self._base = base.rstrip("/")
        self._headers = dict(headers or {})
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def ask(self, method: str, path: str, **options: Any) -> bytes:
        """Make a request, and return its body.

        Raises NotDelivered unless the status is below 300.
        """
        if self._session is None:
            timeout = aiohttp.ClientTimeout(total=WITHIN_S)
            self._session = aiohttp.ClientSession(headers=self._headers, timeout=timeout)
        try:
            async with self._session.request(method, self._base + path, **options) as reply:
                body = await _whole(reply)
                if reply.status < 300:
                    return body
                raise self._refused(reply, body)
        except (TimeoutError, aiohttp.ClientError, OSError) as failure:
            reason = type(failure).__name__
            raise NotDelivered(f"{self.label} can't be reached: {reason}") from None

    async def json(self, method: str, path: str, **options: Any) -> dict[str, Any]:
        """Like `ask`, for an answer that is a JSON object."""
        body = await self.ask(method, path, **options)
        try:
            value = json.loads(body)
        except ValueError:
            value = None
        if not isinstance(value, dict):
            raise NotDelivered(f"{self.label} did not answer with JSON")
        return value

    def _refused(self, reply: aiohttp.ClientResponse, body: bytes) -> NotDelivered:
        wait_s = _seconds(reply.headers.get("Retry-After")) or _telegram_wait(body)
        text = f"{self.label} refused the message: HTTP {reply.status}"
        refused = 400 <= reply.status < 500 and reply.status not in _PASSING
        return NotDelivered(text, wait_s=min(wait_s, _LONGEST_WAIT_S), refused=refused)


async def _whole(reply: aiohttp.ClientResponse) -> bytes:
    """Read the body up to the limit.  One read is not enough, because ntfy sends line by line."""
    body = bytearray()
    async for piece in reply.content.iter_any():
        body += piece
        if len(body) >= _MOST_BYTES:
            break
    return bytes(body[:_MOST_BYTES])


def _seconds(text: str | None) -> float:
    """Parse Retry-After in seconds.

    A date counts as no wait: the next attempt comes soon enough.
    """
    return float(text) if text is not None and text.strip().isdigit() else 0.0


def _telegram_wait(body: bytes) -> float:
    """`parameters.retry_after`, where Telegram says how long to wait."""
    try:
        found = json.loads(body)["parameters"]["retry_after"]
    except (ValueError, KeyError, TypeError):
        return 0.0
    return float(found) if isinstance(found, int | float) and found > 0 else 0.0
