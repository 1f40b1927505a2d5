"""Requests the site's front page during a drill, as a customer's browser would."""

import asyncio
from typing import Final

import aiohttp
from yarl import URL

from flightmode.model.web.entry import EntrySite

WITHIN_S: Final = 40.0
"""A page may wait while the proxy holds its statements."""
_CONNECT_S: Final = 2.0
_SERVER_ERROR: Final = 500


class SiteVisitor:
    """Begins each request at the next entry.  Like a browser, it passes over a dead address."""

    def __init__(self, site: EntrySite) -> None:
        self._site, self._turn = site, 0

    async def request_front_page(self) -> str:
        """Return why the customer got no page, or an empty string."""
        addresses = list(self._site.machine_by_address)
        first, self._turn = self._turn % len(addresses), self._turn + 1
        try:
            async with asyncio.timeout(WITHIN_S):
                for address in (*addresses[first:], *addresses[:first]):
                    if (status := await self._fetch_http_status(address)) is not None:
                        return f"HTTP {status} at {address}" if status >= _SERVER_ERROR else ""
        except TimeoutError:
            return f"no answer within {WITHIN_S:g} s"
        return "no entry answers"

    async def _fetch_http_status(self, address: str) -> int | None:
        """Ask on a new connection.  None if the entry gives no answer.

        The request carries no secret, and the stewards' probes verify the certificate.
        """
        domain = self._site.host
        url = URL.build(scheme="https", host=address, port=self._site.https_port, path="/")
        headers = {"Host": domain, "User-Agent": "Flightmode-drill"}
        timeout = aiohttp.ClientTimeout(sock_connect=_CONNECT_S)
        try:
            async with (
                aiohttp.ClientSession(timeout=timeout, max_field_size=1 << 17) as session,
                session.get(url, headers=headers, ssl=False, server_hostname=domain, allow_redirects=False) as reply,
            ):
                return reply.status
        except aiohttp.ClientError, OSError:
            return None
