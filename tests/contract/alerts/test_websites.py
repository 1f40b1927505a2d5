"""The checks of the user's own websites, against a site on loopback."""

import asyncio
import random
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from yarl import URL

from flightmode.api.routes.traffic_reports import SitesBody
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.config import parse_config
from flightmode.daemon.api import expected_reporters
from flightmode.model.traffic.customer_verdict import SITES_PATH
from flightmode.steward.duty import DutyPlacement
from flightmode.steward.monitors.websites import WebsiteMonitor
from flightmode.steward.website_probe import MonitoredPage, is_same_site, probe_page
from tests.contract.dependencies_setup import closed_port
from tests.unit.config.parsing_setup import GOOD
from tests.unit.health.customers_setup import status


@dataclass
class Site:
    url: str = ""
    fails: Callable[[], bool] = lambda: False
    logins: list[str | None] = field(default_factory=list)
    """The Authorization header of each request."""

    async def answer(self, request: web.Request) -> web.Response:
        self.logins.append(request.headers.get("Authorization"))
        if "to" in request.query:
            return web.Response(status=302, headers={"Location": request.query["to"]})
        match request.path:
            case "/loop":
                return web.Response(status=307, headers={"Location": "/loop"})
            case "/hang":
                await asyncio.Event().wait()
            case "/policy":
                return web.Response(headers={"Content-Security-Policy": "x" * 20_000})
            case "/meta":
                page = '<meta charset="windows-1251">Корзина'.encode("cp1251")
                return web.Response(body=page, content_type="text/html")
            case "/missing":
                return web.Response(status=404)
        return web.Response(status=500 if self.fails() else 200, text="Café &amp; co", charset="latin-1")


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    made, app = Site(), web.Application()
    app.router.add_get("/{path:.*}", made.answer)
    async with TestServer(app, host="127.0.0.1") as server:
        made.url = str(server.make_url("/"))
        yield made


@pytest.mark.parametrize(
    ("path", "contains", "is_healthy", "evidence"),
    [
        ("", "Café & co", True, "HTTP 200"),
        ("", "Basket", False, 'HTTP 200, but the page lacks "Basket"'),
        ("policy", "", True, "HTTP 200"),
        ("meta", "Корзина", True, "HTTP 200"),
        ("missing", "", False, "HTTP 404"),
        ("?to=/missing", "", False, "HTTP 404"),
        ("?to=/", "Café", True, "HTTP 200"),
        ("loop", "", False, "it redirects in a loop"),
        ("?to=//localhost:PORT/", "", True, "HTTP 302, a redirect to another site (localhost)"),
        ("?to=//localhost:PORT/", "co", False, "HTTP 302, a redirect to another site (localhost)"),
    ],
)
async def test_a_page_is_judged_as_a_customer_gets_it(
    site: Site, path: str, contains: str, is_healthy: bool, evidence: str
) -> None:
    url = site.url + path.replace("PORT", str(URL(site.url).port))
    async with aiohttp.ClientSession() as session:
        found = await probe_page(session, MonitoredPage(url, contains=contains))
    assert (found.is_healthy, found.evidence) == (is_healthy, evidence)


@pytest.mark.parametrize(
    ("then", "is_same"),
    [
        ("https://shop.example/en", True),
        ("https://eu.shop.example/", True),
        ("https://myshop.example/", False),
        ("ftp://shop.example/", False),
    ],
)
def test_a_redirect_is_followed_only_within_the_site(then: str, is_same: bool) -> None:
    assert is_same_site(URL("http://www.shop.example/"), URL(then)) is is_same


async def test_secrets_of_the_url_reach_only_its_server(site: Site) -> None:
    def secret(url: str) -> MonitoredPage:
        return MonitoredPage(url.replace("//", "//jo:s3cret@", 1))

    other, app = Site(), web.Application()
    app.router.add_get("/", other.answer)
    async with aiohttp.ClientSession() as session, TestServer(app, host="127.0.0.1") as server:
        assert (await probe_page(session, secret(f"{site.url}?to={site.url}"))).is_healthy
        assert (await probe_page(session, secret(f"{site.url}?to={server.make_url('/')}"))).is_healthy
        assert (len(site.logins), all(site.logins), other.logins) == (3, True, [None])
        with closed_port() as closed:
            urls = (closed, site.url.replace("http", "https"), "http://127.0.0.1:x/")
            found = [await probe_page(session, secret(f"{url}?key=s3cret")) for url in urls]
        found.append(await probe_page(session, secret(f"{site.url}hang"), 0.01))
    assert [each.evidence for each in found] == [
        "the connection failed: Connection refused",
        "the TLS handshake failed",
        "the request failed (ValueError)",
        "no answer within 0.01 s",
    ]


async def hurt_at(site: Site, fails: Callable[[float], bool], seconds: int) -> list[int]:
    """Run three stewards and one node's verdict in virtual time.  Return when it was "hurt"."""
    now, hurt = [0], []
    config = parse_config(f'{GOOD}\n[websites.shop]\nurl = "{site.url}"\n')
    inbox = ReportInbox(lambda: now[0], expected_reporters(config))
    site.fails = lambda: fails(now[0])

    def steward(node: str) -> WebsiteMonitor:
        async def tell(path: str, body: Mapping[str, Any]) -> None:
            assert path == SITES_PATH
            inbox.record_site_checks(node, SitesBody.model_validate(body).sites)

        return WebsiteMonitor({"shop": MonitoredPage(site.url)}, tell, lambda: now[0])

    duties = [steward(node).build_duty() for node in ("ams", "fra", "wit")]
    for now[0] in range(0, seconds, 5):
        for duty in duties:
            assert duty.where is DutyPlacement.EVERYWHERE
            assert duty.alone is not None
            await duty.alone()
        found = status(inbox.current_evidence())
        assert found.customers in ("served", "hurt")
        hurt += [now[0]] if found.customers == "hurt" else []
    return hurt


@pytest.fixture
def _no_cas(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each steward would read all of the machine's CAs."""
    monkeypatch.setenv("SSL_CERT_FILE", "/dev/null")


@pytest.mark.slow
@pytest.mark.usefixtures("_no_cas")
async def test_a_site_that_fails_hurts_until_it_answers_again(site: Site) -> None:
    assert await hurt_at(site, lambda now_s: 1 <= now_s < 40, 60) == [25, 30, 35, 40]


@pytest.mark.slow
@pytest.mark.usefixtures("_no_cas")
async def test_a_site_that_fails_most_requests_hurts(site: Site) -> None:
    dice = random.Random(1)
    hurt = await hurt_at(site, lambda _: dice.random() < 0.7, 60)
    assert hurt[-4:] == [40, 45, 50, 55]


@pytest.mark.slow
@pytest.mark.usefixtures("_no_cas")
async def test_a_deploy_and_some_lost_requests_hurt_nobody(site: Site) -> None:
    assert await hurt_at(site, lambda now_s: 10 <= now_s <= 20 or now_s == 40, 60) == []
    site.logins.clear()
    assert await hurt_at(site, lambda _: False, 30) == []
    assert len(site.logins) == 3 * 3, "one request of each node in 10 s"
    assert await hurt_at(site, lambda _: len(site.logins) % 4 == 0, 40) == []
