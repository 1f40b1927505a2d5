"""Asks for a page as a customer would, and says what came back.

A URL may contain a password or a token.  So no text from here quotes one.
"""

import asyncio
import os
import re
import socket
import ssl
from dataclasses import dataclass, field
from typing import Final

import aiohttp
from yarl import URL

from flightmode import __version__

WITHIN_S: Final = 8.0
"""For a page with all its redirects.  It ends before the next look is due."""
FAILURES: Final = (aiohttp.ClientError, TimeoutError, OSError, ValueError)
_MOST_REDIRECTS: Final = 5
_MOST_BYTES: Final = 1 << 20
_HEADER_BYTES: Final = 1 << 17
"""aiohttp's own limit of 8 kB is too small for some sites' Content-Security-Policy."""
_META_CHARSET: Final = re.compile(rb"<meta[^<>]+charset=[\"']?([\w-]+)", re.IGNORECASE)
_REDIRECTS: Final = frozenset((301, 302, 303, 307, 308))
_HEADERS: Final = {"User-Agent": f"Flightmode/{__version__}", "Cache-Control": "no-cache"}


@dataclass(frozen=True, slots=True)
class MonitoredPage:
    """One table of [websites]."""

    url: str = field(repr=False)
    status_below: int = 400
    contains: str = ""


@dataclass(frozen=True, slots=True)
class PageProbeResult:
    """The outcome of one request."""

    is_healthy: bool
    evidence: str
    origins: tuple[str, ...] = ()
    """The scheme, host and port of each server that has answered."""


async def probe_page(
    session: aiohttp.ClientSession, page: MonitoredPage, within_s: float = WITHIN_S
) -> PageProbeResult:
    """Ask for the page, and judge the answer.  Never raises."""
    origins: dict[str, None] = {}
    try:
        async with asyncio.timeout(within_s):
            is_healthy, evidence = await _follow_redirects(session, page, origins)
    except FAILURES as failure:
        return PageProbeResult(False, describe_request_error(failure, within_s))
    return PageProbeResult(is_healthy, evidence, tuple(origins))


async def _follow_redirects(
    session: aiohttp.ClientSession, page: MonitoredPage, origins: dict[str, None]
) -> tuple[bool, str]:
    """Follow the redirects within the site.  One to a login service shows that the site answers."""
    first = url = URL(page.url)
    for _ in range(_MOST_REDIRECTS + 1):
        async with session.get(
            url, allow_redirects=False, headers=_HEADERS, max_line_size=_HEADER_BYTES, max_field_size=_HEADER_BYTES
        ) as reply:
            origins[str(url.origin())] = None
            evidence, target = f"HTTP {reply.status}", reply.headers.get("Location")
            if reply.status not in _REDIRECTS or target is None:
                if reply.status >= page.status_below:
                    return False, evidence
                if page.contains and not await _body_contains(reply, page.contains):
                    return False, f'{evidence}, but the page lacks "{page.contains}"'
                return True, evidence
        url = url.join(URL(target))
        if not is_same_site(first, url):
            is_healthy = reply.status < page.status_below and not page.contains
            return is_healthy, f"{evidence}, a redirect to another site ({url.host})"
        # The password goes only to the server for which it was written down.
        is_first = (url.scheme, url.host, url.port) == (first.scheme, first.host, first.port)
        url = url.with_user(first.user).with_password(first.password) if is_first else url.with_user(None)
    return False, "it redirects in a loop"


def is_same_site(first: URL, then: URL) -> bool:
    """Whether a redirect stays on the first host or below it, with or without `www`."""
    site = (first.host or "").removeprefix("www.")
    return then.scheme in ("http", "https") and f".{then.host}".endswith(f".{site}")


async def _body_contains(reply: aiohttp.ClientResponse, wanted: str) -> bool:
    body = bytearray()
    async for piece in reply.content.iter_any():
        body += piece
        if len(body) >= _MOST_BYTES:
            break
    meta = _META_CHARSET.search(body[:4096])
    try:
        text = body.decode(reply.charset or (meta[1].decode() if meta else "utf-8"), "replace")
    except LookupError:
        text = body.decode("utf-8", "replace")
    if wanted in text:
        return True
    # Imported here, because its tables would add to every idle steward.
    import html

    return wanted in html.unescape(text)


def describe_request_error(failure: Exception, within_s: float) -> str:
    """Describe a failed request.  The error's own text may contain the URL."""
    cause: BaseException = failure
    if isinstance(failure, aiohttp.ClientConnectorError):
        cause = failure.__cause__ or failure
    match cause:
        case TimeoutError():
            return f"no answer within {within_s:g} s"
        case ssl.SSLCertVerificationError():
            return f"its TLS certificate is not valid: {cause.verify_message}"
        case ssl.SSLError():
            return "the TLS handshake failed"
        case socket.gaierror():
            return "its name does not resolve"
        case OSError(errno=int(number)):
            return f"the connection failed: {os.strerror(number)}"
        case aiohttp.ServerDisconnectedError():
            return "it closed the connection without an answer"
        case _:
            return f"the request failed ({type(failure).__name__})"
