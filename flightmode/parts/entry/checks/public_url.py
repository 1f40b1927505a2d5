"""Fetches the site at its public names, as a customer would.

The nodes probe the entries directly, so they can't see what DNS or a CDN does to a request.  Each published address
must lead to an entry, because another server, such as the site's old one, can give the same answers.

A name that this computer can't fetch is a failure too, because a bot check may hide a redirect loop.  A warning is
advice about a site that has answered.
"""

import asyncio
import ssl
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

import aiohttp
import certifi
from yarl import URL

from flightmode.config.derived.derive_entry_site import find_dns_zone
from flightmode.config.entry import Dns
from flightmode.errors import DnsError
from flightmode.model.text.printable import escape_unprintable
from flightmode.model.web import cloudflare
from flightmode.model.web.entry import (
    ENTRY_HEADER,
    EntrySite,
    concrete_host_name,
    dns_record_type,
    is_covered_by_certificate,
    mark_as_probe,
)
from flightmode.operations.local.cluster_dir import ClusterDir
from flightmode.parts.entry.certificates.provision import read_extra_roots
from flightmode.parts.entry.checks.readiness import PublicUrlProblem
from flightmode.parts.entry.dns.authoritative_servers import AuthoritativeServers
from flightmode.parts.entry.dns.resolve import resolve_addresses
from flightmode.steward.website_probe import FAILURES, describe_request_error

WITHIN_S: Final = 10.0
_MOST_REDIRECTS: Final = 5
_REDIRECTS: Final = (301, 302, 303, 307, 308)
_NAME_REFUSED: Final = (400, 421)
"""A server answers so to a name that it does not serve, as Django does outside ALLOWED_HOSTS."""
_HEADER_BYTES: Final = 1 << 17
_UNKNOWN_AUTHORITY: Final = (2, 18, 19, 20, 21)
"""OpenSSL's codes for a certificate that leads to no trusted root."""
_STRICT: Final = 'set the encryption mode to "Full (strict)" under SSL/TLS in its dashboard'


async def list_public_url_problems(cluster_dir: ClusterDir, site: EntrySite) -> list[PublicUrlProblem]:
    """Fetch the site that the nodes have, with this directory's name servers and roots.  Raises EntryFileWrong."""
    config = cluster_dir.config
    zones = {domain: find_dns_zone(config, domain) for domain in site.domains}
    roots = b"".join(read_extra_roots(config, cluster_dir.home).values()).decode()
    monitored = tuple(URL(website.url).raw_host or "" for website in config.websites.values())
    return await PublicUrlCheck(site, config.entry.dns, zones, roots, monitored=monitored).list_problems()


def _failure(text: str) -> PublicUrlProblem:
    return PublicUrlProblem(escape_unprintable(text), is_failure=True)


def _unknown(url: URL, why: str) -> PublicUrlProblem:
    return _failure(f"can't check {url}: {why}. If only this computer can't reach the site, add --skip-fetch")


def _warning(text: str) -> PublicUrlProblem:
    return PublicUrlProblem(escape_unprintable(text), is_failure=False)


def _list_looping_names(visited: Sequence[URL], next_url: URL) -> tuple[str, ...]:
    """Return the names in a loop of redirects.  A name that only leads into the loop is not among them."""
    names = [url.raw_host or "" for url in visited]
    start = visited.index(next_url) if next_url in visited else names.index(names[-1])
    return tuple(dict.fromkeys(names[start:]))


@dataclass(frozen=True, slots=True)
class _Answer:
    """The last answer to a request and its redirects."""

    status: int
    is_from_cloudflare: bool
    looping_names: tuple[str, ...] = ()
    """The names that redirect in a loop, if they do."""
    has_unknown_authority: bool = False
    has_reached_entry: bool = True
    """Whether an entry has answered the request or one of its redirects."""


@dataclass(frozen=True, slots=True)
class _Client:
    """What all requests of one check share."""

    session: aiohttp.ClientSession
    published: dict[str, tuple[str, ...] | DnsError]
    """The addresses of each name.  They are looked up first, so that slow DNS takes none of a request's time."""


@dataclass(frozen=True, slots=True)
class PublicUrlCheck:
    """Requests the path that the nodes probe from each of the customers' domains."""

    site: EntrySite
    dns: Dns
    zones: dict[str, str | None]
    """The zone of each domain whose records Flightmode keeps."""
    roots: str = ""
    """Certificates in PEM, trusted besides those of browsers and of the system."""
    within_s: float = WITHIN_S
    monitored: tuple[str, ...] = ()
    """The hosts of [websites]."""

    async def list_problems(self) -> list[PublicUrlProblem]:
        """Return the failures and warnings of all domains."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        tls.load_default_certs()
        tls.load_verify_locations(certifi.where(), cadata=self.roots or None)
        domains = [domain for domain in self.site.domains if domain != self.site.staging_domain]
        lookups = await asyncio.gather(*map(self._look_up, domains))
        published = dict(zip(map(concrete_host_name, domains), lookups, strict=True))
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(force_close=True, ssl=tls),
            max_line_size=_HEADER_BYTES,
            max_field_size=_HEADER_BYTES,
        ) as session:
            client = _Client(session, published)
            by_name = await asyncio.gather(*(self._check_name(client, name) for name in published))
        return list(dict.fromkeys(problem for problems in by_name for problem in problems))

    async def _check_name(self, client: _Client, name: str) -> list[PublicUrlProblem]:
        url = URL.build(scheme="https", host=name, port=self.site.https_port).join(URL(self.site.probe_path))
        published = client.published[name]
        if isinstance(published, DnsError):
            return [_unknown(url, published.message.rstrip("."))]
        if not published:
            return [self._judge_missing_name(name)]
        outcomes = await asyncio.gather(*(self._fetch(client, url, address) for address in published))
        outcome_by_address = dict(zip(published, outcomes, strict=True))
        answering = [address for address, outcome in outcome_by_address.items() if isinstance(outcome, _Answer)]
        entries = self.site.probed_addresses
        has_proxy = any(address not in entries for address in answering)
        problems: list[PublicUrlProblem] = []
        for address, outcome in outcome_by_address.items():
            if isinstance(outcome, _Answer):
                problems += self._judge_answer(url, outcome)
                problems += self._judge_route(name, address, published, outcome)
            elif address not in entries and answering and not has_proxy:
                problems.append(self._judge_foreign_address(name, address))
            # Many laptops have no IPv6, so there only a TLS error counts, if another address has answered.
            elif isinstance(outcome, aiohttp.ClientSSLError) or not (answering and ":" in address):
                problems.append(self._judge_error(url, address, outcome))
        has_failed = any(problem.is_failure for problem in problems)
        if has_failed or self.site.has_health_page or name not in self.site.domains:
            return problems
        return problems + await self._check_ordinary_page(client, url, answering[0])

    async def _check_ordinary_page(self, client: _Client, probe_url: URL, address: str) -> list[PublicUrlProblem]:
        """Without a health page, the entry answers the probe itself.  Check that the application serves this name.

        The page may ask for a login, or redirect to itself until the client sends a cookie.
        """
        url = probe_url.join(URL(self.site.health_path))
        outcome = await self._fetch(client, probe_url.join(URL(mark_as_probe(self.site.health_path))), address)
        if not isinstance(outcome, _Answer):
            return [self._judge_error(url, address, outcome)]
        if len(outcome.looping_names) > 1:
            return list(self._judge_answer(url, outcome))
        if outcome.status >= 500 or outcome.status in _NAME_REFUSED:
            return [_failure(f"{url} answers HTTP {outcome.status}")]
        return []

    def _choose_next_address(self, client: _Client, name: str, address: str) -> str:
        """Return where a redirect to another name leads.  One name may be behind a CDN, and the other not."""
        published = client.published[name]
        if isinstance(published, DnsError) or not published:
            raise DnsError(f"it redirects to {name}, which does not resolve")
        if address in published:
            return address
        kind = dns_record_type(address)
        return min(published, key=lambda other: dns_record_type(other) != kind)

    async def _look_up(self, domain: str) -> tuple[str, ...] | DnsError:
        try:
            return await self._resolve(concrete_host_name(domain), self.zones.get(domain))
        except DnsError as failure:
            return failure

    async def _resolve(self, name: str, zone: str | None) -> tuple[str, ...]:
        """Prefer the zone's own servers.  A resolver would remember for long that a new name was missing."""
        if self.dns.name_servers or zone is None:
            return await resolve_addresses(name, self.dns.name_servers, self.dns.port, self.within_s)
        try:
            servers = await AuthoritativeServers().find_for_zone(zone)
            addresses = [address for server in servers for address in server.addresses]
            return await resolve_addresses(name, addresses, self.dns.port, self.within_s)
        except DnsError:
            # Some networks let a laptop ask only their own resolver.  It may not see a private zone.
            if published := await resolve_addresses(name, (), self.dns.port, self.within_s):
                return published
            raise

    async def _fetch(self, client: _Client, url: URL, address: str) -> _Answer | Exception:
        try:
            async with asyncio.timeout(self.within_s):
                return await self._fetch_with_any_authority(client, url, address)
        except (*FAILURES, DnsError) as failure:
            return failure

    async def _fetch_with_any_authority(self, client: _Client, url: URL, address: str) -> _Answer:
        """Retry without verification if the root is unknown, to report a loop too.  The request has no secret."""
        try:
            return await self._follow_redirects(client, url, address, verifies=True)
        except aiohttp.ClientConnectorCertificateError as failure:
            if getattr(failure.certificate_error, "verify_code", None) not in _UNKNOWN_AUTHORITY:
                raise
        answer = await self._follow_redirects(client, url, address, verifies=False)
        return replace(answer, has_unknown_authority=True)

    async def _follow_redirects(self, client: _Client, url: URL, address: str, *, verifies: bool) -> _Answer:
        """Follow the redirects among the site's own names, beginning at this address."""
        ports = {"http": self.site.http_port, "https": self.site.https_port}
        visited = []
        is_from_cloudflare = False
        has_reached_entry = False
        while True:
            visited.append(url)
            headers = {"Host": url.raw_authority, "User-Agent": "Flightmode-probe", "Cache-Control": "no-cache"}
            request = client.session.get(
                url.with_host(address),
                headers=headers,
                server_hostname=url.raw_host if url.scheme == "https" else None,
                allow_redirects=False,
                ssl=verifies,
            )
            async with request as reply:
                is_marked = cloudflare.RESPONSE_HEADER in reply.headers or cloudflare.has_address(address)
                has_reached_entry |= ENTRY_HEADER in reply.headers or address in self.site.probed_addresses
                location = reply.headers.get("Location") if reply.status in _REDIRECTS else None
            is_from_cloudflare |= is_marked and address not in self.site.probed_addresses
            answer = _Answer(reply.status, is_from_cloudflare, has_reached_entry=has_reached_entry)
            if location is None:
                return answer
            url = url.join(URL(location))
            if url in visited or len(visited) > _MOST_REDIRECTS:
                return replace(answer, looping_names=_list_looping_names(visited, url))
            name = url.raw_host or ""
            is_own_port = (url.scheme, url.port) in ports.items()
            if name not in client.published or not is_own_port or reply.status == self.site.health_status:
                return answer
            address = self._choose_next_address(client, name, address)

    def _judge_missing_name(self, name: str) -> PublicUrlProblem:
        text = f"{name} has no addresses in DNS yet"
        if self.site.ttl_s is not None:
            return _failure(text)
        if name not in self.site.domains and name != self.site.host:
            # Instead of a wildcard record, each customer's name may have a record of its own.
            return _warning(text)
        return _failure(f"{text}. Point it at {', '.join(self.site.probed_addresses)}")

    def _judge_answer(self, url: URL, answer: _Answer) -> Iterator[PublicUrlProblem]:
        """Yield what is wrong with the answer."""
        if answer.has_unknown_authority:
            yield _failure(
                f"this computer does not trust the certificate at {url}, so browsers may refuse it. Check that it "
                "comes with its intermediate certificates. For a private authority, save the root in secrets/entry-ca"
            )
        if len(answer.looping_names) > 1:
            yield _failure(f"{url} redirects in a loop between {' and '.join(answer.looping_names)}")
        elif answer.looping_names and answer.is_from_cloudflare:
            yield _failure(f'{url} redirects in a loop, as it does in Cloudflare\'s mode "Flexible": {_STRICT}')
        elif answer.looping_names:
            yield _failure(f"{url} redirects in a loop. A CDN in front must connect to the entries over HTTPS")
        elif answer.status != self.site.health_status:
            yield from self._judge_wrong_status(url, answer)

    def _judge_wrong_status(self, url: URL, answer: _Answer) -> Iterator[PublicUrlProblem]:
        status = answer.status
        text = f"{url} answers HTTP {status}"
        # At its other names, an application may redirect, or serve other paths.  A wildcard is fetched under a
        # made-up name, which the application need not know.
        is_main = url.raw_host == self.site.host
        is_listed = url.raw_host in self.site.domains
        is_turned_away = status in (401, 403, 429) or (is_main and status in _REDIRECTS)
        if answer.is_from_cloudflare and status in cloudflare.CERTIFICATE_ERRORS:
            yield _failure(f"{text}: Cloudflare does not accept the certificate of the server behind it")
        elif answer.is_from_cloudflare and status >= 520:
            addresses = ", ".join(self.site.probed_addresses)
            yield _failure(f"{text}: check that Cloudflare's records name {addresses}, and that it can reach them")
        elif answer.is_from_cloudflare and is_turned_away:
            advice = "Exempt that path from Cloudflare's bot checks, logins and redirects"
            yield _unknown(url, f"it answers HTTP {status} through Cloudflare. {advice}")
        elif is_main or (is_listed and (status >= 500 or status in _NAME_REFUSED)):
            yield _failure(f"{text}, not {self.site.health_status}")
        elif status >= 500 or (is_listed and status >= 400):
            yield _warning(f"{text}, not {self.site.health_status}")

    def _judge_route(
        self, name: str, address: str, addresses: Sequence[str], answer: _Answer
    ) -> Iterator[PublicUrlProblem]:
        """Yield what is wrong with an address that is no entry's.  It must be a known proxy that leads to one."""
        trusted = self.site.trusted_proxies
        if address in self.site.probed_addresses:
            return
        if not answer.is_from_cloudflare and not trusted:
            yield self._judge_foreign_address(name, address)
            return
        # A loop has its own advice.  It may pass an entry's HTTP port, which does not mark its redirects.
        if not answer.has_reached_entry and not answer.looping_names:
            yield _failure(
                f"{name} points to {address}, whose answer did not come from an entry. If that is a CDN or a load "
                f"balancer, make it forward to {', '.join(self.site.probed_addresses)}. Otherwise, point the domain "
                "at those addresses"
            )
            return
        is_listed = set(cloudflare.NETWORKS) <= set(trusted)
        is_trusted = is_listed or any(cloudflare.is_in_networks(edge, trusted) for edge in addresses)
        if answer.is_from_cloudflare and not is_trusted:
            yield _warning(
                f"{name} is behind Cloudflare's proxy, so your application sees only Cloudflare's addresses. "
                'Add trusted_proxies = ["cloudflare"] below [entry], and run `flightmode provision`'
            )
        if not any(is_covered_by_certificate(host, self.site.domains) for host in self.monitored):
            yield _warning(
                "the nodes probe only the entries, so a fault of the proxy in front of them raises no alarm. "
                "Add your site to [websites], and run `flightmode config apply`"
            )

    def _judge_foreign_address(self, name: str, address: str) -> PublicUrlProblem:
        return _failure(
            f"{name} points to {address}, which is no entry. If that is a CDN or a load balancer, list it in "
            f"entry.trusted_proxies. Otherwise, point the domain only at {', '.join(self.site.probed_addresses)}"
        )

    def _judge_error(self, url: URL, address: str, error: Exception) -> PublicUrlProblem:
        if isinstance(error, DnsError):
            return _unknown(url, error.message.rstrip("."))
        why = describe_request_error(error, self.within_s)
        if isinstance(error, aiohttp.ClientSSLError):
            return _failure(f"browsers refuse {url} at {address}: {why}")
        return _unknown(url, f"the request to {address} got no response ({why})")
