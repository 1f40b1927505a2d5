"""The checks of external services, against a website with TLS and an RDAP registry on loopback."""

import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock
from urllib.parse import urlsplit

import aiohttp
import pytest
import trustme
from aiohttp import web
from aiohttp.test_utils import TestServer

from flightmode.config import parse_config
from flightmode.daemon.duties.alert_duties import list_monitored_services
from flightmode.health.expiry_checks import check_tokens
from flightmode.health.machine_load_history import MachineReadings
from flightmode.health.reported_facts import (
    DatesReport,
    DependenciesReport,
    DependencyState,
    ExpiringToken,
    ReportedFacts,
)
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from flightmode.steward.duty import DutyContext
from flightmode.steward.monitors.domain_expiry import DomainExpiry, DomainExpiryCache, host_with_domain
from flightmode.steward.monitors.expiry_dates import build_dates_duty
from flightmode.steward.monitors.external_services import DependenciesDuty, MonitoredService
from flightmode.steward.website_probe import MonitoredPage
from tests.contract.dependencies_setup import closed_port
from tests.unit.provision.plan_setup import TEXT

LED = ClusterState("7", 3, "ams", CommitMode.SYNC, ("fra",), 1, "bootstrap", 0.0)
ENDS = "2031-02-03T04:05:06Z"
ENDS_S = datetime(2031, 2, 3, 4, 5, 6, tzinfo=UTC).timestamp()


@dataclass
class Registry:
    """Serves IANA's list of registries, and also plays each registry on that list."""

    domains: dict[str, Any] = field(default_factory=dict)
    served: tuple[str, ...] = ("example", "uk")
    status: int = 200
    asked: list[str] = field(default_factory=list)
    url: str = ""

    @asynccontextmanager
    async def serve(self) -> AsyncIterator[str]:
        """Run the server, and yield the URL of the list."""
        app = web.Application()
        app.router.add_get("/dns.json", self._list)
        app.router.add_get("/rdap/domain/{name}", self._domain)
        async with TestServer(app, host="127.0.0.1") as server:
            self.url = str(server.make_url("/"))
            yield f"{self.url}dns.json"

    async def _list(self, _: web.Request) -> web.Response:
        services = [[["com"], [f"{self.url}other/"]], [list(self.served), [f"{self.url}rdap/"]]]
        return web.json_response({"version": "1.0", "services": services})

    async def _domain(self, request: web.Request) -> web.Response:
        name = request.match_info["name"]
        self.asked.append(name)
        if self.status != 200:
            return web.Response(status=self.status)
        if name not in self.domains:
            return web.json_response({"errorCode": 404}, status=404)
        return web.json_response(self.domains[name], content_type="application/rdap+json")


def registered(ends: str | None = ENDS) -> dict[str, Any]:
    events = [{"eventAction": "registration", "eventDate": "2001-01-01T00:00:00Z"}]
    events += [] if ends is None else [{"eventAction": "expiration", "eventDate": ends}]
    return {"objectClassName": "domain", "events": events}


async def ending(registry: Registry, url: str, stated: str = "") -> DomainExpiry:
    async with registry.serve() as where, aiohttp.ClientSession() as session:
        return await DomainExpiryCache(where).look_up_expiry(session, url, stated)


async def test_the_registry_says_when_a_domain_ends() -> None:
    registry = Registry({"shop.example": registered()})
    found = await ending(registry, "https://www.pay.shop.example/health")
    assert found == DomainExpiry("shop.example", ENDS_S)


async def test_a_name_that_nobody_can_register_is_passed_over() -> None:
    registry = Registry({"shop.co.uk": registered()})
    assert (await ending(registry, "https://shop.co.uk")).domain == "shop.co.uk"
    assert registry.asked == ["co.uk", "shop.co.uk"]


@pytest.mark.parametrize(
    ("registry", "url", "says"),
    [
        (Registry({"shop.example": registered(None)}), "https://shop.example", "does not publish"),
        (Registry(), "https://shop.example", "has no record of the domain"),
        (Registry(), "https://shop.de", "the registry of .de has no lookup (RDAP) server"),
        (Registry(status=429), "https://shop.example", "HTTP 429"),
        (Registry({"shop.example": registered("soon")}), "https://shop.example", "lookup failed"),
        (Registry({"shop.example": {"events": None}}), "https://shop.example", "lookup failed"),
        (Registry({"shop.example": [1]}), "https://shop.example", "does not answer with RDAP"),
    ],
)
async def test_what_can_t_be_told_is_said_with_its_reason(registry: Registry, url: str, says: str) -> None:
    found = await ending(registry, url)
    assert found.wall_s is None
    assert says in found.problem


async def test_a_date_that_the_owner_has_written_down_needs_no_registry() -> None:
    registry = Registry()
    found = await ending(registry, "https://shop.de", "2027-05-31")
    assert found == DomainExpiry("shop.de", datetime(2027, 5, 31, tzinfo=UTC).timestamp())
    assert registry.asked == []


async def test_a_registry_is_asked_twice_a_day_and_again_soon_after_a_failure() -> None:
    registry, now = Registry({"shop.example": registered()}), [0.0]
    async with registry.serve() as where, aiohttp.ClientSession() as session:
        domains = DomainExpiryCache(where, lambda: now[0])
        for now[0] in (0.0, 20.0, 11 * 3600.0):
            assert (await domains.look_up_expiry(session, "https://shop.example", "")).wall_s == ENDS_S
        assert len(registry.asked) == 1
        registry.status, now[0] = 500, 13 * 3600.0
        failed = await domains.look_up_expiry(session, "https://shop.example", "")
        assert (bool(failed.problem), failed.wall_s) == (True, ENDS_S)
        registry.status, now[0] = 200, now[0] + 601
        assert not (await domains.look_up_expiry(session, "https://shop.example", "")).problem


@pytest.mark.parametrize(
    ("registry", "lookups"),
    [(Registry(), 2), (Registry({"shop.example": registered(None)}), 2), (Registry(status=403), 8)],
)
async def test_a_day_has_few_lookups_without_a_date(registry: Registry, lookups: int) -> None:
    now = [0]
    async with registry.serve() as where, aiohttp.ClientSession() as session:
        domains = DomainExpiryCache(where, lambda: now[0])
        for now[0] in range(0, 86400, 300):
            assert (await domains.look_up_expiry(session, "https://shop.example", "")).problem
    assert len(registry.asked) == lookups


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("https://Shop.Example./x", "shop.example"),
        ("https://bücher.example", "xn--bcher-kva.example"),
        ("http://10.0.0.1:8080/health", ""),
        ("http://[::1]/", ""),
        ("https://shop..example", ""),
        ("http://localhost:3000", ""),
        ("http://mail.internal", ""),
    ],
)
def test_only_a_registered_name_can_end(url: str, host: str) -> None:
    assert host_with_domain(url) == host


@dataclass
class Desk:
    """Records the reports that the duty publishes."""

    said: list[DependenciesReport] = field(default_factory=list)

    async def read_report[T](self, kind: type[T], duty: str) -> T | None:
        return None

    async def read_request[T](self, kind: type[T], duty: str) -> T | None:
        return None

    async def read_readings(self) -> tuple[MachineReadings, ...]:
        return ()

    async def publish(self, value: object) -> None:
        assert isinstance(value, DependenciesReport)
        self.said.append(value)


@asynccontextmanager
async def website(authority: trustme.CA, days: float, status: int) -> AsyncIterator[str]:
    ends = datetime.now(UTC) + timedelta(days=days)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1", not_after=ends).configure_cert(tls)
    app = web.Application()

    async def answer(_: web.Request) -> web.Response:
        return web.Response(status=status)

    app.router.add_get("/", answer)
    server = TestServer(app, host="127.0.0.1", scheme="https")
    await server.start_server(ssl=tls)
    try:
        yield str(server.make_url("/"))
    finally:
        await server.close()


async def looked_at(*urls: str, own: bool = False) -> tuple[DependencyState, ...]:
    desk = Desk()
    services = {
        f"s{number}": MonitoredService(url, 500, page=MonitoredPage(url) if own else None)
        for number, url in enumerate(urls)
    }
    with closed_port() as no_registries:
        work = DependenciesDuty(services, DomainExpiryCache(no_registries)).work
        await work(DutyContext("wit", 1.0e9, LED, (), desk))
    (found,) = desk.said
    return found.services


async def test_a_website_is_asked_and_its_certificate_is_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """This includes an answer without a body, whose connection is gone at once."""
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    async with website(authority, 20, 204) as good, website(authority, 20, 503) as bad:
        fine, broken = await looked_at(good, bad)
        (own,) = await looked_at(good, own=True)
    assert own == replace(fine, is_own=True)
    assert (fine.answers, fine.evidence, fine.domain_problem) == (True, "HTTP 204", "")
    days = (fine.certificate_ends_wall_s or 0) - datetime.now(UTC).timestamp()
    assert days / 86400 == pytest.approx(20, abs=0.1)
    assert (broken.answers, broken.evidence) == (False, "HTTP 503")


@pytest.mark.parametrize(
    ("website_key", "certificate", "is_entry_s_port", "renews"),
    [
        ("", "acme", True, True),
        ("", "acme", False, False),
        ("", "own", True, False),
        ("certificate_renews = true", "own", False, True),
    ],
)
async def test_only_the_entry_or_the_owner_vouches_for_a_renewal(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    website_key: str,
    certificate: str,
    is_entry_s_port: bool,
    renews: bool,
) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    desk = Desk()
    async with website(authority, 20, 200) as url:
        config = parse_config(f'{TEXT}[websites.shop]\nurl = "{url}"\n{website_key}')
        address = urlsplit(url)
        port = address.port if is_entry_s_port else 443
        entry = config.entry.model_copy(
            update={"domains": (address.hostname,), "https_port": port, "certificate": certificate}
        )
        services = list_monitored_services(config.model_copy(update={"entry": entry}), {"shop": MonitoredPage(url)})
        with closed_port() as no_registries:
            await DependenciesDuty(services, DomainExpiryCache(no_registries)).work(
                DutyContext("wit", 1.0e9, LED, (), desk)
            )
    ((site,),) = (each.services for each in desk.said)
    assert (site.answers, site.certificate_renews) == (True, renews)


async def test_a_certificate_that_nobody_trusts_and_a_closed_port_are_no_answers() -> None:
    async with website(trustme.CA(), 20, 200) as stranger:
        with closed_port() as nobody:
            untrusted, closed = await looked_at(stranger, nobody)
    assert not untrusted.answers
    assert "its TLS certificate is not valid" in untrusted.evidence
    assert not closed.answers


async def test_the_entry_s_domain_and_the_tokens_are_published_with_their_dates() -> None:
    registry, token, reports = Registry({"shop.uk": registered()}), ExpiringToken("the key", 5.0), AsyncMock()
    async with registry.serve() as where:
        duty = build_dates_duty(
            AsyncMock(return_value=[token]), ["shop.uk", "*.www.shop.uk", "shop.test"], DomainExpiryCache(where)
        )
        await duty.work(DutyContext("ams", 1.0, LED, (), reports))
    reports.publish.assert_awaited_once_with(DatesReport(1.0, (token,), (ExpiringToken("the domain shop.uk", ENDS_S),)))


async def test_a_registry_is_asked_once_for_a_domain_and_never_for_a_reserved_one() -> None:
    registry, reports = Registry({"shop.uk": registered()}), AsyncMock()
    hosts = ["a.shop.uk", "b.shop.uk", "Shop.EXAMPLE.", "shop.example.org", "a.internal", "app.stated.uk"]
    async with registry.serve() as where:
        sites = ["https://www.stated.uk/", "https://mistyped..uk", "http://127.0.0.1"]
        duty = build_dates_duty(AsyncMock(return_value=[]), hosts, DomainExpiryCache(where), sites)
        await duty.work(DutyContext("ams", 1.0, LED, (), reports))
    assert (len(registry.asked), len(reports.publish.call_args.args[0].domains)) == (1, 1)


async def test_a_new_steward_whose_lookups_fail_keeps_the_last_known_dates() -> None:
    reports, failed = AsyncMock(), ExpiringToken("the token", None, "no answer", "jo/0")
    reports.read_report.return_value = None

    async def publish_dates(where: str, token: ExpiringToken) -> DatesReport:
        duty = build_dates_duty(AsyncMock(return_value=[token]), ["www.shop.uk"], DomainExpiryCache(where))
        await duty.work(DutyContext("ams", 1.0, LED, (), reports))
        found: DatesReport = reports.publish.call_args.args[0]
        reports.read_report.return_value = found
        return found

    async with Registry({"shop.uk": registered()}).serve() as where:
        await publish_dates(where, replace(failed, ends_wall_s=5.0, problem=""))
    with closed_port() as nobody:
        await publish_dates(nobody, failed)
        await publish_dates(nobody, failed)
    async with Registry().serve() as has_no_record:
        last = await publish_dates(has_no_record, failed)
    assert [(each.what, each.ends_wall_s) for each in last.domains] == [("the domain shop.uk", ENDS_S)]
    assert last.domains[0].has_failed
    found = check_tokens(ReportedFacts(wall_s=1.0, tokens=last.tokens))
    assert [each.hurts_at_wall_s for each in found if each.is_concern] == [5.0]


async def test_a_registry_without_dates_stops_no_flight_when_a_later_lookup_fails() -> None:
    reports = AsyncMock()
    reports.read_report.return_value = None
    async with Registry({}).serve() as works:
        with closed_port() as nobody:
            for where, has_failed in ((nobody, True), (nobody, True), (works, False), (nobody, False), (nobody, False)):
                duty = build_dates_duty(AsyncMock(return_value=[]), ["shop.de"], DomainExpiryCache(where))
                await duty.work(DutyContext("ams", 1.0, LED, (), reports))
                found = reports.read_report.return_value = reports.publish.call_args.args[0]
                assert [each.has_failed for each in found.domains] == [has_failed]
