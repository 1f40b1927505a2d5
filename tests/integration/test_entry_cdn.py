"""Cloudflare's proxy in front of a real entry.  nginx on loopback stands in for it, and Knot publishes its address."""

import asyncio
import json
import ssl
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from socket import create_connection
from typing import Any
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest
from yarl import URL

from bench.harness.ports import free_port
from chaos.entries import DOMAIN
from chaos.knot import Knot, real_knot
from flightmode.config import parse_config
from flightmode.config.derived.derive_entry_site import list_own_proxies, list_trusted_networks
from flightmode.config.entry import Dns
from flightmode.errors import DnsError
from flightmode.model.web import cloudflare, nginx_paths
from flightmode.model.web.entry import DnsDutyState, DnsRecordSet, EntryMachine, EntryRequests, EntrySite
from flightmode.parts.entry.certificates.http_challenge import HttpChallengeCheck
from flightmode.parts.entry.checks.public_url import PublicUrlCheck, _Answer, _list_looping_names
from flightmode.steward.website_probe import MonitoredPage, probe_page
from tests.integration.entry_bed import Bed, bed_of
from tests.unit.config.rules.entry_rules_setup import with_entry
from tests.wait import WAIT_S, until, until_blocking

CUSTOMER = "127.0.0.2"
NEIGHBOUR = "127.0.0.3"
EGRESS = "127.0.0.4"
"""From here the CDN connects to the entry."""
DIRECT = "direct.example.test"
"""It points to the entry, not to the CDN."""
FORGED = "192.0.2.66"
THUMBPRINT = "thumbprint"
_NGINX = """daemon off;
master_process off;
pid {room}/pid;
error_log stderr;
events {{}}
http {{
    access_log off;
    client_body_temp_path {room}/temp;
    proxy_temp_path {room}/temp;
    fastcgi_temp_path {room}/temp;
    uwsgi_temp_path {room}/temp;
    scgi_temp_path {room}/temp;
    add_header CF-Ray 1-AMS always;
    proxy_bind {egress};
    proxy_redirect off;
    proxy_set_header Host $http_host;
    proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
    proxy_set_header CF-Connecting-IP $remote_addr;
    proxy_ssl_name $host;
    proxy_ssl_server_name on;
    proxy_ssl_trusted_certificate {room}/roots.pem;
    server {{
        listen {address}:{site.http_port};
        location / {{ {over_http} }}
    }}
    server {{
        listen {address}:{site.https_port} ssl;
        ssl_certificate {room}/edge.pem;
        ssl_certificate_key {room}/edge.pem;
        error_page 502 =526 @refused;
        location @refused {{ return 526 "invalid certificate"; }}
        location / {{ {over_https} }}
    }}
}}
"""


@dataclass(frozen=True)
class Front:
    """An entry, and a domain that points to the CDN's address."""

    bed: Bed
    room: Path
    address: str
    knot: Knot

    @contextmanager
    def cdn(self, mode: str, *, always_uses_https: bool = False) -> Iterator[None]:
        entries = self.bed.entries
        site = entries.site
        to_http = f"proxy_pass http://{entries['web1'].address}:{site.http_port};"
        to_https = f"proxy_pass https://{entries['web1'].address}:{site.https_port}; proxy_ssl_verify on;"
        over_https = {
            "flexible": to_http,
            "strict": to_https,
            "own user agent": f"{to_https} proxy_set_header Host $http_host; proxy_set_header User-Agent CDN;",
            "to the old server": "return 200;",
            "bot check": "return 403;",
            "not found": "return 404;",
            "to the direct name": f"return 301 https://{DIRECT}:{site.https_port}$request_uri;",
            "back to http": f"return 301 http://$host:{site.http_port}$request_uri;",
        }[mode]
        over_http = f"return 301 https://$host:{site.https_port}$request_uri;" if always_uses_https else to_http
        (self.room / "edge.pem").write_bytes(entries.certificate())
        (self.room / "roots.pem").write_bytes(entries.public.pem)
        places = {"room": self.room, "address": self.address, "egress": EGRESS, "site": site}
        config = self.room / "cdn.conf"
        config.write_text(_NGINX.format(**places, over_http=over_http, over_https=over_https))
        with subprocess.Popen([nginx_paths.PROGRAM, "-e", "stderr", "-c", str(config)]) as nginx:
            try:
                place = (self.address, site.https_port)
                until_blocking(lambda: create_connection(place), "nginx listens", not_yet=ConnectionError).close()
                yield
            finally:
                nginx.kill()

    async def problems(self, *, knows_root: bool = True, monitored: tuple[str, ...] = (DOMAIN,), **changed: Any) -> str:
        """Return one line for each problem, which begins with "fails" or "warns"."""
        entries = self.bed.entries
        dns = Dns(name_servers=(self.knot.address,), port=self.knot.port)
        roots = entries.public.pem.decode() if knows_root else ""
        check = PublicUrlCheck(replace(entries.site, **changed), dns, {}, roots, WAIT_S, monitored)
        problems = await check.list_problems()
        return "\n".join(f"{'fails' if problem.is_failure else 'warns'}: {problem.text}" for problem in problems)

    async def ask(self, source: str, address: str, headers: Any, path: str = "/") -> tuple[int, set[str]]:
        """Return the status, and all addresses that the application was told."""
        url = f"https://{address}:{self.bed.entries.site.https_port}{path}"
        connector = aiohttp.TCPConnector(local_addr=(source, 0), ssl=self.bed.trust)
        async with (
            aiohttp.ClientSession(connector=connector) as session,
            session.get(url, headers=[("Host", DOMAIN), *headers], server_hostname=DOMAIN) as reply,
        ):
            sent = json.loads(await reply.read())["headers"] if reply.status == 200 else []
        return reply.status, {value for name, value in sent if name.endswith(("-for", "-ip"))}


@asynccontextmanager
async def front_of(room: Path, **site: Any) -> AsyncIterator[Front]:
    async with bed_of(room, 1, **site) as bed:
        await bed.until_up("web1", "web1")
        origin = bed.entries["web1"].address
        address = f"{origin.rpartition('.')[0]}.200"
        with real_knot(
            room, free_port(), records=[f"shop 1 A {address}", f"uncovered.deep 1 A {address}", f"direct 1 A {origin}"]
        ) as knot:
            yield Front(bed, room, address, knot)


def fails(problems: str, text: str) -> bool:
    return any(line.startswith("fails") and text in line for line in problems.splitlines())


def warns(problems: str, text: str) -> bool:
    return text in problems and "fails: " not in problems


@pytest.fixture
def networks(monkeypatch: pytest.MonkeyPatch) -> tuple[str, ...]:
    """Make the stand-in's address one of Cloudflare's."""
    monkeypatch.setattr(cloudflare, "NETWORKS", (*cloudflare.NETWORKS, f"{EGRESS}/32"))
    return cloudflare.NETWORKS


@pytest.mark.parametrize(
    ("entry", "is_trusted"),
    [
        ({"trusted_proxies": ["cloudflare"], "dns": {}}, True),
        ({"dns": {"provider": "cloudflare", "zones": ["example.org"]}}, False),
    ],
)
def test_only_the_user_makes_cloudflare_trusted(entry: dict[str, Any], is_trusted: bool) -> None:
    config = parse_config(with_entry(**entry))
    assert cloudflare.is_in_networks("172.70.1.1", list_trusted_networks(config)) is is_trusted
    assert list_own_proxies(config) == [], "the application's port stays closed"


@pytest.mark.slow
async def test_a_public_url_that_no_customer_can_use_fails(tmp_path: Path, networks: tuple[str, ...]) -> None:
    async with front_of(tmp_path, trusted_proxies=networks) as front:
        assert fails(await front.problems(domains=("new.example.test",), ttl_s=60), "has no addresses in DNS yet")
        with front.cdn("flexible"):
            assert fails(await front.problems(), 'in Cloudflare\'s mode "Flexible": set the encryption mode to "Full')
            assert "did not come from an entry" not in await front.problems()
            assert fails(await front.problems(health_status=301), "in a loop")
            assert fails(await front.problems(knows_root=False), "in a loop")
        with front.cdn("back to http"):
            assert fails(await front.problems(), "in a loop")
        with front.cdn("strict"):
            assert await front.problems() == ""
            assert fails(await front.problems(domains=("uncovered.deep.example.test",)), "browsers refuse")
            front.bed.apps["web1"].is_healthy = False
            assert fails(await front.problems(), "answers HTTP 50")


@pytest.mark.slow
async def test_a_public_url_that_was_not_seen_to_work_fails(tmp_path: Path, networks: tuple[str, ...]) -> None:
    async with front_of(tmp_path, trusted_proxies=networks) as front:
        assert fails(await front.problems(), "got no response")
        assert fails(await front.problems(), "add --skip-fetch")
        assert fails(await front.problems(domains=("new.example.test",), ttl_s=None), "in DNS yet. Point it at 127.")
        assert fails(await front.problems(domains=("another.test",)), "does not resolve")
        with front.cdn("bot check"):
            assert fails(await front.problems(), "it answers HTTP 403 through Cloudflare")
        with front.cdn("not found"):
            assert fails(await front.problems(), "answers HTTP 404, not 200")
        with front.cdn("strict"):
            assert fails(await front.problems(knows_root=False), "does not trust the certificate")


@pytest.mark.slow
@pytest.mark.parametrize("has_health_page", [True, False])
async def test_a_name_that_leads_to_another_server_fails(
    tmp_path: Path, networks: tuple[str, ...], has_health_page: bool
) -> None:
    """The old server has a valid certificate, and answers every path with 200."""
    async with front_of(tmp_path, trusted_proxies=networks, has_health_page=has_health_page) as front:
        with front.cdn("to the old server"):
            assert fails(await front.problems(), f"points to {front.address}, whose answer did not come from an entry")
        for mode in ("strict", "own user agent"):
            with front.cdn(mode):
                assert await front.problems() == ""


@pytest.mark.slow
async def test_a_redirect_is_followed_to_the_address_of_the_next_name(tmp_path: Path) -> None:
    """The CDN redirects every request, so asking it for the second name too would show a loop."""
    async with front_of(tmp_path, trusted_proxies=("127.0.0.0/8",), domains=(DOMAIN, DIRECT)) as front:
        with front.cdn("to the direct name"):
            assert not fails(await front.problems(), "")
            front.bed.apps["web1"].is_healthy = False
            assert fails(await front.problems(), f"https://{DOMAIN}:")


@pytest.mark.slow
async def test_slow_dns_takes_none_of_a_request_s_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Where a network drops queries to the zone's servers, each lookup takes the whole limit before it falls back."""
    async with front_of(tmp_path, trusted_proxies=("127.0.0.0/8",), domains=(DOMAIN, DIRECT)) as front:
        published = {DOMAIN: (front.address,), DIRECT: (front.bed.entries["web1"].address,)}
        resolve = AsyncMock(side_effect=lambda name, _: published[name])
        monkeypatch.setattr(PublicUrlCheck, "_resolve", resolve)
        with front.cdn("to the direct name"):
            assert await front.problems() == ""
            assert resolve.await_count == len(published), "a redirect needs no further lookup"
            resolve.side_effect = [(front.address,), DnsError("no answer")]
            assert fails(await front.problems(), f"it redirects to {DIRECT}, which does not resolve")


@pytest.mark.slow
async def test_without_a_health_page_the_application_must_serve_each_name(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The entry answers the probe itself, whatever the application says to that name."""
    async with front_of(tmp_path, domains=(DOMAIN, DIRECT), health_path="/", has_health_page=False) as front:
        assert await front.problems(domains=(DIRECT,)) == ""
        monkeypatch.setattr("tests.integration.entry_bed.is_covered_by_certificate", lambda host, _: host == DOMAIN)
        assert fails(await front.problems(domains=(DIRECT,)), "/ answers HTTP 400")


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("page", "failure"),
    [
        (_Answer(401, False), ""),
        (_Answer(302, False, looping_names=(DOMAIN,)), ""),
        (_Answer(301, False, looping_names=(DOMAIN, DIRECT)), "in a loop between"),
        (_Answer(500, False), "HTTP 500"),
        (TimeoutError(), "no answer within"),
    ],
)
async def test_an_ordinary_page_may_ask_for_a_login_or_a_cookie(
    monkeypatch: pytest.MonkeyPatch, page: _Answer | Exception, failure: str
) -> None:
    outcomes = iter([_Answer(200, False), page])
    monkeypatch.setattr(PublicUrlCheck, "_fetch", AsyncMock(side_effect=lambda *_: next(outcomes)))
    failures = await list_failures(monkeypatch, ("127.0.0.1",), has_health_page=False)
    assert [failure in text for text in failures] == ([True] if failure else [])


@pytest.mark.parametrize(
    ("redirects", "names"),
    [
        ("a/ b/ a/", "a b"),
        ("a/ b/ b/", "b"),
        ("a/1 b/2 a/3 b/4 a/5 b/6 a/7", "b a"),
        ("a/ b/ b/?try=1 b/?try=2 b/?try=3 b/?try=4 b/?try=5", "b"),
    ],
)
def test_a_name_that_only_leads_into_a_loop_is_not_in_it(redirects: str, names: str) -> None:
    *visited, next_url = (URL(f"https://{step}") for step in redirects.split())
    assert list(_list_looping_names(visited, next_url)) == names.split()


async def list_failures(monkeypatch: pytest.MonkeyPatch, published: tuple[str, ...], **changed: Any) -> list[str]:
    """Check a site whose entry has the published addresses.  The caller replaces the requests."""
    monkeypatch.setattr(PublicUrlCheck, "_resolve", AsyncMock(return_value=published))
    site = replace(EntrySite((DOMAIN,), (EntryMachine("web1", published[0], published),)), **changed)
    return [problem.text for problem in await PublicUrlCheck(site, Dns(), {}).list_problems() if problem.is_failure]


@pytest.mark.slow
async def test_each_address_of_the_customers_names_is_fetched(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fetch(_check: PublicUrlCheck, _client: object, url: URL, address: str) -> _Answer | Exception:
        works = url.host == DOMAIN and address == "127.0.0.1"
        return _Answer(200, False) if works else OSError()

    monkeypatch.setattr(PublicUrlCheck, "_fetch", fetch)
    assert await list_failures(monkeypatch, ("127.0.0.1", "127.0.0.2"))
    assert await list_failures(monkeypatch, ("::1",)), "no address has answered"
    assert await list_failures(monkeypatch, ("127.0.0.1",), domains=(DOMAIN, DIRECT), staging_domain=DIRECT) == []


@pytest.mark.slow
async def test_a_site_that_works_only_gets_advice(tmp_path: Path, networks: tuple[str, ...]) -> None:
    async with front_of(tmp_path, trusted_proxies=networks) as front:
        with front.cdn("strict"):
            assert warns(await front.problems(trusted_proxies=()), 'Add trusted_proxies = ["cloudflare"]')
            assert warns(await front.problems(monitored=("blog.example.org",)), "Add your site to [websites]")


@pytest.mark.slow
async def test_a_good_answer_hides_no_bad_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with front_of(tmp_path, trusted_proxies=("127.0.0.0/8",)) as front:

        async def judge(second: _Answer | Exception, addresses: list[str], *domains: str) -> str:
            monkeypatch.setattr(PublicUrlCheck, "_resolve", AsyncMock(return_value=addresses))
            outcomes = iter([_Answer(200, False), second])
            monkeypatch.setattr(PublicUrlCheck, "_fetch", AsyncMock(side_effect=lambda *_: next(outcomes)))
            return await front.problems(domains=(DOMAIN, *domains))

        entry = front.bed.entries["web1"].address
        assert fails(await judge(_Answer(502, False), [entry], "www.example.test"), "HTTP 502")
        assert fails(await judge(_Answer(400, False), [entry], "www.example.test"), "HTTP 400")
        assert warns(await judge(_Answer(404, False), [entry], "api.example.test"), "HTTP 404")
        between_names = _Answer(301, True, looping_names=("www.example.test", DOMAIN))
        assert fails(await judge(between_names, [entry], "www.example.test"), f"between www.example.test and {DOMAIN}")
        assert warns(await judge(_Answer(500, False), [entry], "*.example.test"), "HTTP 500")
        assert await judge(_Answer(404, False), [entry], "*.example.test") == ""
        assert fails(await judge(OSError(), [entry, "::1"]), "points to ::1, which is no entry")
        old_server = _Answer(200, False, has_reached_entry=False)
        assert fails(await judge(old_server, [entry, front.address]), "did not come from an entry")
        handshake = aiohttp.ClientConnectorSSLError(Mock(), ssl.SSLError(1, "handshake failure"))
        assert fails(await judge(handshake, [front.address, "::1"]), "browsers refuse")
        assert await judge(OSError(), [front.address, "::1"]) == ""


@pytest.mark.slow
async def test_a_monitored_website_shows_the_loop(tmp_path: Path) -> None:
    async with front_of(tmp_path) as front:
        resolver = aiohttp.ThreadedResolver()
        to_cdn = await resolver.resolve(front.address, front.bed.entries.site.https_port)
        resolver.resolve = AsyncMock(return_value=to_cdn)  # type: ignore[method-assign]
        page = MonitoredPage(f"https://{DOMAIN}:{front.bed.entries.site.https_port}/")
        async with aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(resolver=resolver, ssl=front.bed.trust)
        ) as session:
            with front.cdn("flexible"):
                result = await probe_page(session, page)
        assert (result.is_healthy, result.evidence) == (False, "it redirects in a loop")


@pytest.mark.slow
async def test_a_domain_without_a_cdn_is_fetched_from_the_entries(tmp_path: Path) -> None:
    async with front_of(tmp_path, domains=(DIRECT,)) as front:
        assert await front.problems(monitored=()) == ""
        assert fails(await front.problems(machines=()), "which is no entry")


async def test_the_application_sees_the_customer_whatever_is_forged(tmp_path: Path, networks: tuple[str, ...]) -> None:
    forged = [(name, FORGED) for name in ("X-Forwarded-For", "CF-Connecting-IP", "True-Client-IP", "X-Real-IP")]
    async with front_of(tmp_path, trusted_proxies=networks) as front:
        origin = front.bed.entries["web1"].address
        with front.cdn("strict"):
            assert await front.ask(CUSTOMER, front.address, forged) == (200, {CUSTOMER})
            assert await front.ask(CUSTOMER, front.address, [("CF-Worker", "example.test")]) == (200, {CUSTOMER})
        assert await front.ask(CUSTOMER, origin, forged) == (200, {CUSTOMER})
        for zones in (["other.test"], ["xexample.test"], ["other.test", "example.test"], ["other.test, example.test"]):
            headers = [*forged, *(("CF-Worker", zone) for zone in zones)]
            assert await front.ask(EGRESS, origin, headers) == (200, {cloudflare.WORKER_ADDRESS})


@pytest.mark.slow
async def test_each_customer_behind_the_proxy_has_a_cap_of_their_own(tmp_path: Path, networks: tuple[str, ...]) -> None:
    async with front_of(tmp_path, trusted_proxies=networks, connections_per_client=2) as front:
        app = front.bed.apps["web1"]
        with front.cdn("strict"):
            held = [asyncio.create_task(front.ask(CUSTOMER, front.address, [], "/wait")) for _ in range(2)]
            await until(lambda: len(app.seen), equals=2)
            greedy, _ = await front.ask(CUSTOMER, front.address, [("X-Forwarded-For", FORGED)])
            other, _ = await front.ask(NEIGHBOUR, front.address, [])
            app.release.set()
            await asyncio.gather(*held)
        assert (greedy, other) == (429, 200)


@pytest.mark.slow
@pytest.mark.parametrize("is_managed", [False, True])
async def test_before_the_first_certificate_the_advice_names_the_switch(tmp_path: Path, is_managed: bool) -> None:
    async with front_of(tmp_path, has_own_certificate=False, ttl_s=60 if is_managed else None) as front:
        entries = front.bed.entries
        await front.bed.order("web1", EntryRequests(), thumbprint=THUMBPRINT)
        proxied = DnsRecordSet(DOMAIN, "A", (entries["web1"].address,), is_proxied=True)
        ledger = DnsDutyState(records=(proxied,) if is_managed else ())
        check = HttpChallengeCheck(entries.site, (front.knot.address,), front.knot.port, WAIT_S)
        with front.cdn("strict"):
            await until(lambda: check.find_obstacle(THUMBPRINT, ledger, 0), equals="")
        with front.cdn("strict", always_uses_https=True):
            obstacle = await check.find_obstacle(THUMBPRINT, ledger, 0)
        assert "HTTP 526. Cloudflare's proxy is in front" in obstacle
        assert 'turn "Always Use HTTPS" off' in obstacle
        assert "remove" not in obstacle


async def test_a_proxy_that_does_not_answer_the_node_holds_up_no_renewal(tmp_path: Path) -> None:
    async with front_of(tmp_path, has_own_certificate=False, ttl_s=60) as front:
        entries = front.bed.entries
        await front.bed.order("web1", EntryRequests(), thumbprint=THUMBPRINT)
        ledger = DnsDutyState(records=(DnsRecordSet(DOMAIN, "A", (entries["web1"].address,), is_proxied=True),))
        check = HttpChallengeCheck(entries.site, (front.knot.address,), front.knot.port, WAIT_S)
        await until(lambda: check.find_obstacle(THUMBPRINT, ledger, 0), equals="")
