"""The duty `dependencies`: checks that the external services that the business needs answer.

The cluster never acts on the result.  It only shows whose fault an outage is.  The duty also reads
when the certificates and domains of [websites] expire.
"""

import asyncio
import ssl
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any, Final
from urllib.parse import urlsplit

import aiohttp

from flightmode.health.reported_facts import DependenciesReport, DependencyState
from flightmode.steward.duty import DutyContext
from flightmode.steward.monitors.domain_expiry import DomainExpiry, DomainExpiryCache
from flightmode.steward.website_probe import FAILURES, MonitoredPage, describe_request_error, probe_page
from flightmode.store.alert_requests import DEPENDENCIES_DUTY
from flightmode.trusted_authorities import load_trusted_authorities

NAME: Final = DEPENDENCIES_DUTY
EVERY_S: Final = 20.0
_WITHIN_S: Final = 10.0
_HTTPS_PORT: Final = 443


@dataclass(frozen=True, slots=True)
class MonitoredService:
    """One table of [dependencies] or [websites]."""

    url: str
    status_below: int
    """An HTTP status below this counts as healthy."""
    domain_ends: str = ""
    """The domain's expiry date as configured.  If empty, its registry is asked."""
    page: MonitoredPage | None = None
    """How to ask one of the user's own websites.  None for a third party."""
    certificate_renews: bool = False
    """Whether flightmode.toml says that a tool renews the website's certificate."""
    entry_endpoints: Collection[tuple[str, int]] = ()
    """The domains whose certificate the web entry renews, each with its port."""

    def is_renewed_by_tool(self, origin: str) -> bool:
        parts = urlsplit(origin)
        return self.certificate_renews or (parts.hostname, parts.port or _HTTPS_PORT) in self.entry_endpoints


class DependenciesDuty:
    """Checks the services in [dependencies]."""

    def __init__(self, services: Mapping[str, MonitoredService], domains: DomainExpiryCache) -> None:
        self._services, self._domains = services, domains

    async def work(self, context: DutyContext) -> None:
        """Check all services, and publish the result.  Raises StoreError, DutyLost."""
        last = await context.reports.read_report(DependenciesReport, NAME)
        for known in last.services if last else ():
            has_no_date = known.domain_ends_wall_s is None  # This report does not say why.
            self._domains.recall_expiry(DomainExpiry(known.domain, known.domain_ends_wall_s, has_failed=has_no_date))
        timeout = aiohttp.ClientTimeout(total=_WITHIN_S)
        connector = aiohttp.TCPConnector(ssl=load_trusted_authorities())
        async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
            looks = (self._check_service_and_domain(session, name, each) for name, each in self._services.items())
            found = await asyncio.gather(*looks)
        await context.reports.publish(DependenciesReport(context.wall_s, tuple(found)))

    async def _check_service_and_domain(
        self, session: aiohttp.ClientSession, name: str, one: MonitoredService
    ) -> DependencyState:
        found, domain = await asyncio.gather(
            _probe_service(session, name, one), self._domains.look_up_expiry(session, one.url, one.domain_ends)
        )
        return replace(
            found,
            domain=domain.domain,
            domain_ends_wall_s=domain.wall_s,
            domain_problem=domain.problem,
            is_own=one.page is not None,
        )


async def _probe_service(session: aiohttp.ClientSession, name: str, one: MonitoredService) -> DependencyState:
    try:
        if one.page is None:
            ends_s, life_s = await _fetch_certificate_expiry(one.url) or (None, 0.0)
            async with session.get(one.url, allow_redirects=False) as reply:
                answers = reply.status < one.status_below
                return DependencyState(name, answers, f"HTTP {reply.status}", ends_s, certificate_life_s=life_s)
        # Customers need the certificate of each host that a redirect sends them to.
        answer = await probe_page(session, one.page)
        ends = await asyncio.gather(*map(_fetch_certificate_expiry, answer.origins))
        first_s, life_s = min((each for each in ends if each is not None), default=(None, 0.0))
        renews = all(one.is_renewed_by_tool(each) for each in answer.origins if each.startswith("https:"))
        found = DependencyState(name, answer.is_healthy, answer.evidence, first_s, certificate_life_s=life_s)
        return replace(found, certificate_renews=renews)
    except FAILURES as failure:
        return DependencyState(name, False, describe_request_error(failure, _WITHIN_S))


async def _fetch_certificate_expiry(url: str) -> tuple[float, float] | None:
    """Return when the URL's TLS certificate expires and its whole lifetime, or None for plain HTTP.

    It needs its own handshake, because a finished response no longer has the certificate.  Raises
    ssl.SSLCertVerificationError, OSError, TimeoutError.
    """
    parts = urlsplit(url)
    if parts.scheme != "https":
        return None
    tls, port = load_trusted_authorities(), parts.port or _HTTPS_PORT
    async with asyncio.timeout(_WITHIN_S):
        _, writer = await asyncio.open_connection(parts.hostname, port, ssl=tls)
    # Don't wait for the peer's TLS shutdown.
    writer.transport.abort()
    found: Any = writer.get_extra_info("peercert")
    begins_s, ends_s = (float(ssl.cert_time_to_seconds(found[key])) for key in ("notBefore", "notAfter"))
    return ends_s, ends_s - begins_s
