"""Tries the authority's challenge ourselves, because failed validations count toward a limit.

The authority may choose any address of a domain, so all of them must answer.
"""

import asyncio
import errno
import secrets
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

import aiohttp
from yarl import URL

from flightmode.errors import DnsError
from flightmode.model.web import cloudflare
from flightmode.model.web.entry import DnsDutyState, EntrySite
from flightmode.parts.entry.certificates.rules.renewal import published_addresses
from flightmode.steward.website_probe import FAILURES, describe_request_error

WITHIN_S: Final = 5.0
_MOST_BYTES: Final = 1024
_NO_ROUTE: Final = "this node has no route to it"
_THROUGH_CLOUDFLARE: Final = (
    'Cloudflare\'s proxy is in front: it can stay on. In its dashboard, turn "Always Use HTTPS" off '
    "until the certificate has arrived, and exempt /.well-known/acme-challenge/ from redirect rules and bot checks"
)


@dataclass(frozen=True, slots=True)
class _Outcome:
    """What one address has done with the challenge."""

    fault: str = ""
    status: int | None = None
    has_cloudflare_header: bool = False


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
            obstacles = await asyncio.gather(
                *(self._check_domain(session, domain, thumbprint, ledger, wall_s) for domain in self.site.domains)
            )
        return next(filter(None, obstacles), "")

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
        checks = (self._check_with_nat_fallback(session, domain, address, thumbprint) for address in addresses)
        obstacle = self._describe_faults(domain, addresses, await asyncio.gather(*checks))
        if not obstacle and any(records.name == domain and records.is_proxied for records in ledger.records):
            return await self._check_through_cloudflare(session, domain, thumbprint)
        return obstacle

    async def _check_through_cloudflare(self, session: aiohttp.ClientSession, domain: str, thumbprint: str) -> str:
        """Ask the proxy of a domain whose entries have passed, because the authority comes that way.

        Only a refused certificate counts.  A bot check may stop us, and still admit the authority.
        """
        try:
            addresses = await self._resolve_domain(domain)
        except DnsError:
            # This node's resolver must not hold up a renewal.
            return ""
        outcomes = await asyncio.gather(
            *(self._check_address(session, domain, address, thumbprint) for address in addresses)
        )
        for outcome in outcomes:
            if outcome.status in cloudflare.CERTIFICATE_ERRORS:
                return f"{domain} fails the authority's challenge: {outcome.fault}. {_THROUGH_CLOUDFLARE}"
        return ""

    def _describe_faults(self, domain: str, addresses: Sequence[str], outcomes: Sequence[_Outcome]) -> str:
        faults = [outcome.fault for outcome in outcomes]
        for address, outcome in zip(addresses, outcomes, strict=True):
            fault = outcome.fault
            # A node without IPv6 can't judge such an address, and must still renew.
            if not fault or (fault == _NO_ROUTE and ":" in address and "" in faults):
                continue
            machine = self.site.machine_by_address.get(address)
            port = self.site.http_port
            to_do = (
                f"Check that the entry on {machine} runs, and that its port {port} is open"
                if machine
                else "It is no entry's address: remove it from DNS, or replace it with an entry's"
            )
            if not machine and cloudflare.is_in_networks(address, self.site.trusted_proxies):
                to_do = "Have your CDN pass /.well-known/acme-challenge/ on, over plain HTTP"
            if not machine and (outcome.has_cloudflare_header or cloudflare.has_address(address)):
                to_do = f"{_THROUGH_CLOUDFLARE}. Its records must name {', '.join(self.site.probed_addresses)}"
            if self.site.floating and address == self.site.floating.address:
                to_do = "Look at `flightmode entry`"
            return f"{domain} fails the authority's challenge at {address}: {fault}. {to_do}"
        return ""

    async def _resolve_domain(self, domain: str) -> tuple[str, ...]:
        # Imported here, because it is large and needed only for a renewal.
        from flightmode.parts.entry.dns.resolve import resolve_addresses

        return await resolve_addresses(domain, self.name_servers, self.dns_port, self.within_s)

    async def _check_with_nat_fallback(
        self, session: aiohttp.ClientSession, domain: str, address: str, thumbprint: str
    ) -> _Outcome:
        """Ask one address.  Behind NAT, a machine often can't reach its own public address."""
        outcome = await self._check_address(session, domain, address, thumbprint)
        own = next((machine for machine in self.site.machines if machine.name == self.me), None)
        if outcome.fault and own and address in own.addresses and own.host not in own.addresses:
            at_host = await self._check_address(session, domain, own.host, thumbprint)
            return outcome if at_host.fault else at_host
        return outcome

    async def _check_address(
        self, session: aiohttp.ClientSession, domain: str, address: str, thumbprint: str
    ) -> _Outcome:
        """Fetch a made-up token from one address."""
        token = secrets.token_urlsafe(32)
        path = f"/.well-known/acme-challenge/{token}"
        url = URL.build(scheme="http", host=address, port=self.site.http_port, path=path)
        try:
            async with asyncio.timeout(self.within_s):
                reply, body = await _http_get(session, url, domain)
                target = URL(reply.headers.get("Location", ""))
                # A CDN may redirect to HTTPS.  The authority follows, and verifies no certificate.
                if target.scheme == "https" and target.raw_host == domain:
                    reply, body = await _http_get(session, target.with_host(address), domain)
        except FAILURES as failure:
            if getattr(failure, "errno", None) in (errno.ENETUNREACH, errno.EADDRNOTAVAIL):
                return _Outcome(_NO_ROUTE)
            return _Outcome(describe_request_error(failure, self.within_s))
        fault = ""
        if reply.status != 200:
            fault = f"it answers with HTTP {reply.status}"
        elif body.rstrip() != f"{token}.{thumbprint}".encode():
            fault = "its answer is wrong"
        return _Outcome(fault, reply.status, cloudflare.RESPONSE_HEADER in reply.headers)


async def _http_get(session: aiohttp.ClientSession, url: URL, domain: str) -> tuple[aiohttp.ClientResponse, bytes]:
    """Return the answer, and the start of its body."""
    name = domain if url.scheme == "https" else None
    request = session.get(url, headers={"Host": domain}, allow_redirects=False, server_hostname=name)
    async with request as reply:
        body = b""
        while len(body) < _MOST_BYTES and (piece := await reply.content.read(_MOST_BYTES)):
            body += piece
        return reply, body
