"""Tries the authority's challenge ourselves, because failed validations count toward a limit.

The authority may choose any address of a domain, so all of them must answer.
"""

import asyncio
import errno
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from ipaddress import ip_address, ip_network
from typing import Final

import aiohttp
from yarl import URL

from flightmode.errors import DnsError
from flightmode.model.web.entry import DnsDutyState, EntrySite
from flightmode.parts.entry.rules.certificate_renewal import published_addresses
from flightmode.steward.website_probe import FAILURES, describe_request_error
from flightmode.timeouts import limit_time

WITHIN_S: Final = 5.0
_MOST_BYTES: Final = 1024
_NO_ROUTE: Final = "this node has no route to it"


@dataclass(frozen=True, slots=True)
class HttpChallengeCheck:
    """Fetches a made-up token from every address of every domain."""

    site: EntrySite
    name_servers: tuple[str, ...] = ()
    """They resolve the domains if we don't manage the records.  Default: the system's."""
    dns_port: int = 53
    within_s: float = WITHIN_S
    me: str = ""
    """This node's name."""

    async def find_obstacle(self, thumbprint: str, ledger: DnsDutyState, wall_s: float) -> str:
        """Return why a validation could fail, or ""."""
        connector = aiohttp.TCPConnector(force_close=True, ssl=False)
        headers = {"User-Agent": "Flightmode-probe"}
        async with aiohttp.ClientSession(connector=connector, headers=headers) as session:
            found = await asyncio.gather(
                *(self._check_domain(session, each, thumbprint, ledger, wall_s) for each in self.site.domains)
            )
        return next(filter(None, found), "")

    async def _check_domain(
        self, session: aiohttp.ClientSession, domain: str, thumbprint: str, ledger: DnsDutyState, wall_s: float
    ) -> str:
        if self.site.ttl_s is not None:
            addresses = published_addresses(self.site, ledger, domain, wall_s)
            to_do = "Flightmode adds them when an entry is healthy: look at `flightmode entry`"
        else:
            try:
                addresses = await self._resolve_domain(domain)
            except DnsError as failure:
                return failure.message
            ours = (self.site.floating.address,) if self.site.floating else self.site.machine_by_address
            to_do = f"Add them at your DNS provider: {', '.join(ours)}"
        if not addresses:
            return f"{domain} has no addresses in DNS yet. {to_do}"
        asked = (self._check_with_nat_fallback(session, domain, each, thumbprint) for each in addresses)
        return self._describe_faults(domain, addresses, await asyncio.gather(*asked))

    def _describe_faults(self, domain: str, addresses: Sequence[str], faults: Sequence[str]) -> str:
        for address, fault in zip(addresses, faults, strict=True):
            # A node without IPv6 can't judge such an address, and must still renew.
            if not fault or (fault == _NO_ROUTE and ":" in address and "" in faults):
                continue
            machine, port = self.site.machine_by_address.get(address), self.site.http_port
            to_do = (
                f"Check that the entry on {machine} runs, and that its port {port} is open"
                if machine
                else "It is no entry's address: remove it from DNS, or replace it with an entry's"
            )
            if not machine and self._is_cdn_address(address):
                to_do = "Have your CDN pass /.well-known/acme-challenge/ on, over plain HTTP"
            if self.site.floating and address == self.site.floating.address:
                to_do = "Look at `flightmode entry`"
            return f"{domain} fails the authority's challenge at {address}: {fault}. {to_do}"
        return ""

    def _is_cdn_address(self, address: str) -> bool:
        networks = (ip_network(each, strict=False) for each in self.site.trusted_proxies)
        return any(ip_address(address) in each for each in networks)

    async def _resolve_domain(self, domain: str) -> tuple[str, ...]:
        # Imported here, because it is large and needed only for a renewal.
        from flightmode.parts.entry.dns.resolve import resolve_addresses

        return await resolve_addresses(domain, self.name_servers, self.dns_port, self.within_s)

    async def _check_with_nat_fallback(
        self, session: aiohttp.ClientSession, domain: str, address: str, thumbprint: str
    ) -> str:
        """Ask one address.  Behind NAT, a machine often can't reach its own public address."""
        fault = await self._check_address(session, domain, address, thumbprint)
        own = next((each for each in self.site.machines if each.name == self.me), None)
        if fault and own and address in own.addresses and own.host not in own.addresses:
            return await self._check_address(session, domain, own.host, thumbprint) and fault
        return fault

    async def _check_address(self, session: aiohttp.ClientSession, domain: str, address: str, thumbprint: str) -> str:
        """Return what is wrong with one address, or ""."""
        token = secrets.token_urlsafe(32)
        path = f"/.well-known/acme-challenge/{token}"
        url = URL.build(scheme="http", host=address, port=self.site.http_port, path=path)
        try:
            async with limit_time(self.within_s):
                status, body, target = await _http_get(session, url, domain)
                # A CDN may redirect to HTTPS.  The authority follows, and verifies no certificate.
                if target.scheme == "https" and target.raw_host == domain:
                    status, body, _ = await _http_get(session, target.with_host(address), domain)
        except FAILURES as failure:
            if getattr(failure, "errno", None) in (errno.ENETUNREACH, errno.EADDRNOTAVAIL):
                return _NO_ROUTE
            return describe_request_error(failure, self.within_s)
        if status != 200:
            return f"it answers with HTTP {status}"
        return "" if body.rstrip() == f"{token}.{thumbprint}".encode() else "its answer is wrong"


async def _http_get(session: aiohttp.ClientSession, url: URL, domain: str) -> tuple[int, bytes, URL]:
    """Return the status, the start of the body, and the target of a redirect."""
    name = domain if url.scheme == "https" else None
    request = session.get(url, headers={"Host": domain}, allow_redirects=False, server_hostname=name)
    async with request as reply:
        body = b""
        while len(body) < _MOST_BYTES and (piece := await reply.content.read(_MOST_BYTES)):
            body += piece
        return reply.status, body, URL(reply.headers.get("Location", ""))
