"""When a scheduler's report means that customers are hurt, and what the finding says."""

from dataclasses import replace

import pytest

from flightmode.alerts.rules.signals import signals_from_status
from flightmode.health.facts import Heard
from flightmode.model.traffic.customer_verdict import HarmCause, HarmCauses
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from flightmode.model.web.entry import EntryReport
from flightmode.model.web.scheduler_report import HeavyTraffic, SchedulerReport
from flightmode.parts.dashboard.api.live_view import DashboardFacts, ViewerRights, render_parts
from flightmode.parts.entry.haproxy.rules.load_history import LoadHistory
from flightmode.parts.entry.haproxy.rules.overload import Cause, Overload, judge_overload
from flightmode.store import codec
from tests.unit.health.sites import SHOP

CALM = SchedulerReport(
    limit=24, requests=5000, page=HeavyTraffic("GET /shop/*", 2000, 45), client=HeavyTraffic("192.0.2.1", 50, 2)
)
BUSY = replace(CALM, waiting=130, lately_hurt=5, queued_s=41.5, answers_per_s=81.2)
CROWD = replace(BUSY, late=1200, refused=300, abandoned=900, hurt=2000)
SCRIPT = HeavyTraffic("203.0.113.9", 4000, 91, hurt=3000, is_usual=False)
ARCHIVE = HeavyTraffic("GET /archive/*", 4000, 93, hurt=3000, is_usual=False)
FLOOD = replace(BUSY, refused=800, hurt=3005)


def harm(cause: Cause) -> Overload:
    return Overload(cause, is_absorbed=False)


def notice(cause: Cause) -> Overload:
    return Overload(cause, is_absorbed=True)


CASES: dict[str, tuple[SchedulerReport, Overload | None]] = {
    "an ordinary day": (replace(CALM, hurt=40), None),
    "a site at its capacity": (replace(BUSY, hurt=200, strained_s=0.0), None),
    "one visitor of a quiet site": (replace(BUSY, requests=12, hurt=9), None),
    "a deploy or a failover": (replace(CROWD, queued_s=15.0), None),
    "a short failover of a site that always has a queue": (replace(BUSY, hurt=800, strained_s=65.0), None),
    "a stall that has ended": (replace(CROWD, waiting=0, strained_s=30.0), None),
    "a page whose time varies": (
        replace(BUSY, hurt=60, page=HeavyTraffic("POST /ask", 200, 95, hurt=60), strained_s=0.0),
        None,
    ),
    "late requests without a queue": (replace(CALM, hurt=2000, lately_hurt=500, strained_s=90.0), harm(Cause.GROWTH)),
    "two stalls that have ended": (replace(CROWD, waiting=0, lately_hurt=0, strained_s=100.0), None),
    "a script that is late without a queue": (replace(FLOOD, client=SCRIPT, queued_s=0.0, strained_s=100.0), None),
    "a crowd": (CROWD, harm(Cause.GROWTH)),
    "a small crowd that stays": (replace(BUSY, hurt=800, strained_s=90.0), harm(Cause.GROWTH)),
    "a crowd, of which the busiest page waits": (
        replace(FLOOD, page=replace(ARCHIVE, is_usual=True)),
        harm(Cause.GROWTH),
    ),
    "a script": (replace(FLOOD, client=SCRIPT, page=ARCHIVE), notice(Cause.CLIENT)),
    "a script at night": (replace(FLOOD, requests=4000, hurt=3000, client=SCRIPT), notice(Cause.CLIENT)),
    "a big client beside others": (replace(FLOOD, client=replace(SCRIPT, is_usual=True)), notice(Cause.CLIENT)),
    "a proxy with all customers": (
        replace(FLOOD, requests=4020, client=replace(SCRIPT, is_usual=True)),
        harm(Cause.CLIENT),
    ),
    "one address that may be such a proxy": (
        replace(FLOOD, requests=4020, client=replace(SCRIPT, is_usual=None)),
        harm(Cause.CLIENT),
    ),
    "a script that hurts others": (replace(FLOOD, hurt=3400, client=SCRIPT), harm(Cause.CLIENT)),
    "a script that is served in place of the others": (
        replace(BUSY, requests=4100, hurt=90, client=replace(SCRIPT, hurt=0)),
        harm(Cause.CLIENT),
    ),
    "crawlers on one page": (replace(FLOOD, page=ARCHIVE), notice(Cause.PAGE)),
    "crawlers on one page, led by one": (
        replace(FLOOD, page=ARCHIVE, client=replace(SCRIPT, requests=3000, percent=70, hurt=2000)),
        notice(Cause.PAGE),
    ),
    "a page beside which hardly any is served": (replace(FLOOD, requests=4100, page=ARCHIVE), harm(Cause.PAGE)),
    "a page that may be the usual one": (replace(FLOOD, page=replace(ARCHIVE, is_usual=None)), harm(Cause.PAGE)),
    "the home page": (replace(FLOOD, page=replace(ARCHIVE, name="GET /?ref")), harm(Cause.PAGE)),
    "a quick page that now hangs": (replace(FLOOD, page=replace(ARCHIVE, has_slowed_down=True)), harm(Cause.PAGE)),
    **{
        f"a checkout that hangs, usual: {is_usual}": (
            replace(BUSY, hurt=50, page=HeavyTraffic("POST /checkout", 60, 90, hurt=50, is_usual=is_usual)),
            harm(Cause.PAGE),
        )
        for is_usual in (True, False)
    },
}


@pytest.mark.parametrize("case", CASES)
def test_the_rule_tells_harm_from_a_flood_and_from_an_ordinary_day(case: str) -> None:
    report, overload = CASES[case]
    assert judge_overload(report) == overload
    status = SHOP.reports("web1", scheduler=report).status()
    codes = [] if overload is None else ["FM762" if overload.is_absorbed else "FM763"]
    assert [signal.code for signal in signals_from_status(status)] == codes
    assert status.customers == ("hurt" if codes == ["FM763"] else "served")
    assert status.green == (codes != ["FM763"])


def test_a_collapse_is_an_alarm_with_its_cause_and_the_measured_capacity() -> None:
    status = SHOP.reports("web1", scheduler=CROWD).status()
    assert status.headline.endswith("your customers get errors or have to wait")
    [signal] = signals_from_status(status)
    assert signal.level == "alarm"
    assert signal.cause == (
        "the application on web1 is overloaded: 2000 of the last minute's 5000 requests were not answered in time "
        "(1200 late, 300 refused, 900 abandoned). The cause is growth of the usual traffic: add workers, or more or "
        "larger machines. Its measured capacity is 24 requests at once, and 81 responses a second. "
        "Of the last minute's running time on web1, the page GET /shop/* had 45 % (2000 requests)"
    )


def test_the_notice_wakes_nobody_and_yields_to_an_alarm() -> None:
    shop = SHOP.reports("web1", scheduler=replace(FLOOD, client=SCRIPT))
    [signal] = signals_from_status(shop.status())
    assert (signal.code, signal.level, signal.chosen) == ("FM762", "warning", True)
    failing = shop.reports("web2", requests=100, failed=25, failing_s=20.0)
    [signal] = signals_from_status(failing.status())
    assert signal.code == "FM747"
    assert "on web1, the client 203.0.113.9 had 91 % (4000 requests)" in signal.cause


def test_nobody_is_named_while_nothing_is_slow() -> None:
    [finding] = SHOP.reports("web1", requests=100, failed=25, failing_s=20.0, scheduler=CALM).status().findings
    assert "/shop" not in finding.what


FULL_POOL = ProxyTraffic(pools=(PoolTraffic("shop", "app", queue=PoolQueue(waiting=3, oldest_wait_s=20)),))


@pytest.mark.parametrize("has_lock", [True, False])
def test_growth_is_not_blamed_while_the_database_holds_requests_up(has_lock: bool) -> None:
    shop = SHOP.reports("web1", scheduler=CROWD)
    if has_lock:
        evidence = replace(shop.evidence, causes=HarmCauses(8, (HarmCause("8 sessions wait for a lock"),)))
    else:
        evidence = replace(shop.evidence, proxies=(Heard("web1", 0.0, FULL_POOL),))
    [finding] = (finding for finding in replace(shop, evidence=evidence).status().findings if finding.code == "FM763")
    assert "It waits for the database" in finding.what
    assert "growth" not in finding.what


@pytest.mark.parametrize(
    ("report", "cause"),
    [
        (replace(CROWD, answers_per_s=0.0), "It hangs"),
        (replace(CROWD, waiting=0, strained_s=200.0), "No request waits"),
        (replace(CROWD, queued_s=0.0, answers_per_s=0.0, strained_s=200.0), "It answers slowly"),
    ],
)
def test_growth_is_not_blamed_for_a_stall(report: SchedulerReport, cause: str) -> None:
    [finding] = SHOP.reports("web1", scheduler=report).status().findings
    assert cause in finding.what


@pytest.mark.parametrize(("hurt", "words"), [(3005, "800 got a 503"), (4000, "One client is the cause")])
def test_the_dashboard_shows_the_notice_or_the_alarm_with_client_and_page_as_text(hurt: int, words: str) -> None:
    report = replace(FLOOD, hurt=hurt, client=SCRIPT, page=replace(ARCHIVE, name="GET /<b>\x1b"))
    shop = SHOP.reports("web1", scheduler=report)
    facts = DashboardFacts(shop.seen.wall_s, shop.status(), shop.evidence, None)
    html = render_parts(facts, ViewerRights(names=True, past=True, owner=True)).parts["findings"]
    assert words in html
    assert "24 requests at once, and 81 responses a second" in html
    assert r"the client 203.0.113.9 had 91 % (4000 requests) and the page GET /&lt;b&gt;\x1b had 93 %" in html


def test_only_calm_minutes_make_a_page_usual() -> None:
    history = LoadHistory()
    flood = replace(FLOOD, page=replace(ARCHIVE, is_usual=None))

    def is_usual(report: SchedulerReport, now_s: float) -> bool | None:
        page = history.add_report(report, now_s).page
        assert page is not None
        return page.is_usual

    assert is_usual(replace(CALM, requests=3), 0) is None
    assert is_usual(flood, 5) is None
    assert is_usual(CALM, 10) is True
    assert {is_usual(flood, now_s) for now_s in range(15, 3600, 5)} == {False}
    assert is_usual(CROWD, 3600) is True


def test_a_strain_lasts_until_a_report_shows_none() -> None:
    history = LoadHistory()
    reports = (CALM, CROWD, replace(CROWD, queued_s=0.0), BUSY, CROWD)
    lasted_s = [history.add_report(report, 50.0 * number).strained_s for number, report in enumerate(reports)]
    assert lasted_s == [0, 0, 50, 0, 0]


def test_the_report_of_an_entry_of_an_older_release_is_read() -> None:
    heavy_page = {"name": "/report", "requests": 50, "percent": 90}
    old = {"machine": "web1", "requests": 7, "heavy_page": heavy_page, "refused": 800, "queued_s": 60.0}
    assert codec.from_data(EntryReport, old) == EntryReport("web1", requests=7)
