"""Requests to a provider's JSON API, with a bearer token."""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

import aiohttp

from flightmode.errors import DnsError
from flightmode.parts.entry.dns.providers.http_failure import error_for_http_status


@dataclass(frozen=True, slots=True)
class DnsRestClient:
    """One API.  It keeps no connection, because calls are rare."""

    who: str
    url: str
    token: str = field(repr=False)

    async def request_json(
        self,
        method: str,
        path: str,
        body: object = None,
        *,
        query: Mapping[str, str | int] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Any:
        """Return the decoded answer.  The caller sets the deadline."""
        try:
            async with aiohttp.request(
                method,
                self.url.rstrip("/") + path,
                params=query,
                json=body,
                headers={"Authorization": f"Bearer {self.token}", **(headers or {})},
                allow_redirects=False,
            ) as reply:
                text = (await reply.read()).decode(errors="replace")
        except aiohttp.ClientConnectorError as failure:
            raise DnsError(f"{self.who} can't be reached: {failure}") from None
        except (aiohttp.ClientError, OSError) as failure:
            why = type(failure).__name__
            raise DnsError(f"the connection to {self.who} broke ({why})") from None
        if not 200 <= reply.status < 300:
            raise error_for_http_status(self.who, reply.status, text, (self.token,))
        return json.loads(text)
