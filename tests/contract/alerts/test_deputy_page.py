"""The page for deputies in a real browser, on one node's API behind TLS."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, replace
from pathlib import Path

import pytest
from playwright.async_api import Page, expect
from starlette.types import ASGIApp

from flightmode.alerts.rules.acks import AckLink, sign_link
from flightmode.alerts.rules.availability import ServiceLevel, ServiceLevelPeriod
from flightmode.alerts.rules.book import AlertBook, apply_signals
from flightmode.alerts.rules.signals import AlertLevel, AlertSignal
from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.api.state.traffic_report_inbox import ReportInbox
from flightmode.first_aid.choose_remedies import choose_remedies
from flightmode.health.facts import ExpectedReporters, Heard
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.model.app.releases import DeployResult, OrderError, OrderOutcome, ReleaseOrder, ReleasesRecord
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind, RequestOutcome
from flightmode.model.hosts.deputy_certificate_names import deputy_common_name
from flightmode.model.monitoring import first_aid
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from flightmode.parts.app.deploy.api.routes import ReleaseRoutes
from flightmode.parts.app.deploy.rules.orders import OrderTargets, end_order
from flightmode.parts.app.deploy.store.archives import UploadedArchives
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.pki import CertificateAuthority, server_context
from flightmode.pki.browser_certificates import issue_browser_certificates
from flightmode.pki.browser_tls import BrowserTls
from flightmode.pki.deputy_certificates import DeputyCertificate, issue_deputy_certificate
from flightmode.pki.private_files import APPS, BROWSER_CERTIFICATES
from flightmode.store import codec, keys
from flightmode.store.alert_requests import ALERTS_DUTY, Acknowledgement
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.browser import browser
from tests.dashboard_page import greens
from tests.unit.activities import JAM
from tests.unit.api.app_setup import NAMES, NODE_SECRET, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.unit.asgi import call
from tests.unit.health.customers_setup import with_leader
from tests.unit.views import WALL_S, view
from tests.wait import WAIT_S, until

DOWN = AlertSignal("FM652", "", AlertLevel.ALARM, "Nothing works.", "<img src=x> is down.", "x")
BOOK = apply_signals(AlertBook(), [DOWN], WALL_S)
WITH_APP = ExpectedReporters(app_machines=("web",), workers=("mail",))

pytestmark = [pytest.mark.slow, pytest.mark.timeout(180)]


@dataclass
class Desk:
    """The node's URL, its store, and the deputy's certificate."""

    url: str
    store: MemoryStore
    file: Path
    given: DeputyCertificate
    face: Face
    inbox: ReportInbox
    server: ApiServer
    app: ASGIApp

    async def asked(self) -> list[tuple[str, str | None, str]]:
        taken = await self.store.read(keys.requests_prefix("main"))
        found = [codec.load(ClusterRequest, each.value) for each in taken.entries.values()]
        return [(str(each.kind), each.node, each.asked_by) for each in found]

    async def acknowledged(self) -> Acknowledgement | None:
        key = keys.duty_request("main", ALERTS_DUTY)
        entry = (await self.store.read(key)).entries.get(key)
        return None if entry is None else codec.load(Acknowledgement, entry.value)

    async def knows(self, book: AlertBook) -> None:
        await self.store.commit((), (Put(keys.duty_report("main", ALERTS_DUTY), codec.dump(book)),))

    def as_anna(self) -> AbstractAsyncContextManager[Page]:
        """Open a browser that has the deputy's certificate."""
        return browser(self.url, self.file, self.given.password)


@pytest.fixture
async def desk(tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Desk]:
    authority, apps = (
        CertificateAuthority.create("main"),
        CertificateAuthority.create("main applications"),
    )
    authority.save(tmp_path / "ca")
    apps.save(tmp_path / "ca" / "apps")
    authority.issue_node("ams", ["127.0.0.1"]).save(tls := tmp_path / "nodes/ams/tls", "node")
    (tls / APPS).write_bytes(apps.pem)
    (tls / BROWSER_CERTIFICATES).write_bytes(issue_browser_certificates(tmp_path, "ams") or b"")
    given = issue_deputy_certificate(tmp_path, "anna")
    (tmp_path / "anna.p12").write_bytes(given.content)
    kept = MemoryStore(MemoryCluster())
    await kept.commit((), (Put(keys.duty_report("main", ALERTS_DUTY), codec.dump(BOOK)),))
    anna = {deputy_common_name("anna"): frozenset([given.fingerprint])}
    access = AccessControl(
        TOKEN, NAMES, frozenset(anna), fingerprints=anna, people={"Jo": 0.0}, node_secret=NODE_SECRET
    )
    face = Face(view("wit", store=with_leader()))
    inbox = ReportInbox(face.now_s, getattr(request, "param", None))
    targets = OrderTargets(("web",), ("ams", "fra"), WITH_APP.workers)
    archives = UploadedArchives(tmp_path / "archives")
    releases = ReleaseRoutes(ReleaseRecords(kept, "main"), archives, lambda: targets, dict, face.wall_s)
    app = make_app(face, kept, "main", access, inbox=inbox, releases=releases)
    listening = bind("127.0.0.1", 0)
    url = f"https://127.0.0.1:{listening.getsockname()[1]}"
    server = ApiServer(
        app, listening, server_context(tls, client_required=False), for_browsers=BrowserTls(tls).current_context
    )
    serving = asyncio.create_task(server.run())
    yield Desk(url, kept, tmp_path / "anna.p12", given, face, inbox, server, app)
    server.stop()
    await asyncio.wait_for(serving, WAIT_S)


async def headline_is(page: Page, colour: str, text: str) -> None:
    await page.locator(f"#headline.{colour}", has_text=text).wait_for()


async def test_a_deputy_sees_how_it_is_and_does_what_a_deputy_may(desk: Desk) -> None:
    async with desk.as_anna() as page:
        await page.goto(f"{desk.url}/desk")
        await page.locator("#headline", has_text="ams is primary").wait_for()
        await page.get_by_text("Nothing works. <img src=x> is down.").wait_for()
        await page.get_by_role("button", name="I'm on it").click()
        await page.get_by_text("Accepted: it is under way.").wait_for()
        for name in ("Pause failovers", "Restart the standby", "Let the standby take over"):
            await page.evaluate("document.getElementById('said').textContent = ''")
            await page.get_by_role("button", name=name).click()
            await page.get_by_text("Accepted: it is under way.").wait_for()
        taken = await desk.store.read(keys.request("main", "switchover"))
        (request,) = (codec.load(ClusterRequest, each.value) for each in taken.entries.values())
        ended = RequestOutcome(request.id, RequestKind.SWITCHOVER, None, False, "fra lags", WALL_S)
        await desk.store.commit((), (Put(keys.request_outcome("main", "switchover"), codec.dump(ended)),))
        await page.get_by_text("Not done: fra lags").wait_for()
    answer = await desk.acknowledged()
    assert answer is not None
    assert (answer.alert, answer.by) == ("A1", "deputy.anna")
    assert sorted(await desk.asked()) == [
        ("pause", None, "deputy.anna"),
        ("restart", "fra", "deputy.anna"),
        ("switchover", None, "deputy.anna"),
    ]


async def test_the_headline_is_green_only_with_fresh_proof(desk: Desk, tmp_path: Path) -> None:
    async def looks(colour: str, text: str) -> None:
        """Let the page ask again, as it does when the phone wakes up."""
        desk.face.now += 0.3
        await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")
        await headline_is(page, colour, text)

    seen = desk.face.view
    assert seen is not None
    async with desk.as_anna() as page:
        await page.set_viewport_size({"width": 340, "height": 700})
        await page.goto(f"{desk.url}/desk")
        await headline_is(page, "red", "An alarm is open")
        await desk.knows(AlertBook())
        await looks("green", "the cluster can survive any single failure")
        desk.face.view = replace(seen, policy=replace(seen.policy, people=("anna",)))
        await desk.knows(AlertBook(stretches=(ServiceLevelPeriod(0.0, WALL_S - 300, ServiceLevel.SERVED),)))
        await looks("yellow", "Nothing is checking for alerts")
        await desk.knows(apply_signals(AlertBook(), [replace(DOWN, level=AlertLevel.WARNING)], WALL_S))
        await looks("yellow", "A warning is open")
        await desk.knows(BOOK)
        waiting = ProxyTraffic("1", (PoolTraffic("shop" * 15, "app", queue=PoolQueue(3, 20.0)),))
        desk.inbox.record_proxy_report(Heard("web", 0.0, waiting))
        await looks("red", "Customers are affected")
        await expect(page.locator("#findings")).to_contain_text("shop" * 15)
        assert await page.evaluate("document.documentElement.scrollWidth") <= 340
        await page.screenshot(path=tmp_path / "desk.png", full_page=True)
        await desk.knows(AlertBook())
        desk.inbox.record_proxy_report(Heard("web", 0.0, ProxyTraffic("1")))
        await looks("green", "can survive any single failure")
        await until(lambda: greens(page), "green marks")
        desk.face.now += 6
        await looks("red", "out of date")
        assert await greens(page) == 0
        desk.server.stop()
        await page.locator("#lost", has_text="This node does not answer").wait_for()
        assert await greens(page) == 0


async def test_a_browser_without_the_file_is_told_that_it_needs_one(desk: Desk) -> None:
    async with browser(desk.url) as page:
        await page.goto(f"{desk.url}/desk")
        await page.get_by_role("button", name="Let the standby take over").click()
        await page.get_by_text("this needs the operator's certificate").last.wait_for()
        await headline_is(page, "yellow", "It is unknown whether an alarm is open")
        await expect(page.locator("#said")).to_contain_text("a deputy's certificate")
    assert await desk.asked() == []


async def test_a_real_browser_gets_a_certificate_of_at_most_825_days(desk: Desk) -> None:
    async with browser(desk.url) as page:
        answer = await page.goto(f"{desk.url}/desk")
        assert answer is not None
        shown = await answer.security_details()
    assert shown is not None
    assert (shown["validTo"] or 9e9) - (shown["validFrom"] or 0) <= 825 * 86400


async def test_a_link_from_a_mail_needs_no_file(desk: Desk) -> None:
    question = BOOK.alerts[0].acknowledgement_id
    link = f"/acknowledge/{sign_link(NODE_SECRET, AckLink(question, 'Jo', WALL_S + 60))}"
    async with browser(desk.url) as page:
        await page.goto(desk.url + link)
        assert await desk.acknowledged() is None
        await page.get_by_role("button", name="I'm on it").click()
        await page.get_by_text("Thank you: nobody else is called.").wait_for()
    answer = await desk.acknowledged()
    assert answer is not None
    assert answer.by == "Jo"


async def test_a_deputy_gives_first_aid_and_sees_the_outcome(desk: Desk) -> None:
    async def steward_reports(report: first_aid.FirstAidReport) -> None:
        body = {"report": codec.to_data(report)}
        await call(desk.app, "POST", first_aid.REPORT_PATH, body, certificate="ams")
        desk.face.now += 0.3

    # A witness takes no orders.
    desk.face.view = view("fra", store=with_leader())
    (remedy,) = choose_remedies(JAM)
    await steward_reports(first_aid.FirstAidReport((remedy,)))
    async with desk.as_anna() as page:
        await page.goto(f"{desk.url}/desk")
        await page.get_by_text("ALTER TABLE orders ADD note text DEFAULT ?").wait_for()
        await page.get_by_role("button", name="Give first aid").click()
        await page.get_by_text("Accepted: it is under way.").wait_for()
        desk.face.now += 0.3
        (wish,) = (await call(desk.app, "GET", first_aid.PATH, certificate="ams")).json["wishes"]
        assert (wish["by"], wish["remedies"]) == ("deputy.anna", [remedy.id])
        done = first_aid.RemedyOutcome.DONE
        act = first_aid.AppliedRemedy("a", remedy, "ams", wish["by"], WALL_S, done, "It helped.", wish["id"])
        await steward_reports(first_aid.FirstAidReport(acts=(act,)))
        await page.get_by_text("Done: It helped.").wait_for()
        await expect(page.get_by_role("button", name="Give first aid")).to_have_count(0)


@pytest.mark.parametrize("desk", [WITH_APP], indirect=True, ids=["app"])
async def test_a_deputy_restarts_and_goes_back_one_release(desk: Desk) -> None:
    records = ReleaseRecords(desk.store, "main")

    async def look_again() -> None:
        desk.face.now += 0.3
        await page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")

    async def press(name: str) -> ReleaseOrder:
        await page.get_by_role("button", name=name).click()
        await page.get_by_text("Accepted: it is under way.").wait_for()
        await look_again()
        await expect(page.locator("#open-order")).to_contain_text("Ordered by deputy.anna")
        await expect(page.locator("#orders")).to_have_count(0)
        await expect(page.locator("#said")).to_have_text("Accepted: it is under way.")
        order = (await records.read()).value.order
        assert order is not None
        return order

    async def end(outcome: OrderOutcome, *history: str) -> None:
        await records.update(lambda record: end_order(replace(record, deploys=DeployRecord(history=history)), outcome))
        await look_again()

    await records.update(lambda _: ReleasesRecord(deploys=DeployRecord(history=("r1", "r2")), deployed="r2"))
    async with desk.as_anna() as page:
        await page.set_viewport_size({"width": 340, "height": 700})
        await page.goto(f"{desk.url}/desk")
        first = await press("Restart the application")
        await end(OrderOutcome(first, WALL_S, error=OrderError("FM800", "<img src=x> is not healthy")), "r1", "r2")
        await page.get_by_text("Not done: <img src=x> is not healthy").wait_for()
        second = await press("Restart the worker mail")
        assert (first.request.process, second.request.process) == ("web", "worker-mail")
        await end(OrderOutcome(second, WALL_S, DeployResult(("web",))), "r1", "r2")
        await page.get_by_text("Done on web.").wait_for()
        await page.get_by_text("Restart of the worker mail: done").wait_for()
        assert await page.evaluate("document.documentElement.scrollWidth") <= 340
        # The node's clock stands still, so the page does not learn of this deploy.
        history = ("r1", "r2", "r3")
        await records.update(lambda record: replace(record, deploys=DeployRecord(history=history), deployed="r3"))
        await page.get_by_role("button", name="Go back one release").click()
        await page.get_by_text("a deputy may only go back to r2").wait_for()
        await look_again()
        await page.locator("#do-rollback-r2").wait_for()
        rollback = await press("Go back one release")
        assert rollback.request.release == "r2"
        await end(OrderOutcome(rollback, WALL_S, DeployResult(("web",), "r2")), "r1", "r2")
        await page.get_by_text("Rollback to r2: done").wait_for()
        await expect(page.get_by_role("button", name="Go back one release")).to_have_count(0)
