"""Which client or page is heavy, and where it is named."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.alerts.rules.signals import signals_from_status
from flightmode.model.web.access_log import HeavyTraffic, LoggedRequest
from flightmode.parts.dashboard.api.live_view import DashboardFacts, ViewerRights, render_parts
from flightmode.parts.entry.haproxy.rules.lanes_traffic import Refusals, WaitingTimes, name_client, name_page
from tests.unit.health.sites import SHOP

SOLE_CLIENT = HeavyTraffic("203.0.113.9", 900, 99)
REFUSED = LoggedRequest("7", 0, "203.0.113.9", "GET", "shop.example", "/", 503, 0, 0, 0, "curl", False)


def test_a_few_slow_requests_outweigh_many_quick_ones_for_a_minute() -> None:
    times = WaitingTimes()
    for _ in range(500):
        times.add([("/", 20)], 0.0)
    assert times.find_heaviest(0.0) is None
    for _ in range(10):
        times.add([("/report", 4000)], 15.0)
    assert times.find_heaviest(30.0) == HeavyTraffic("/report", 10, 80)
    assert times.find_heaviest(76.0) is None


def test_nobody_is_heavy_if_all_wait_alike() -> None:
    times = WaitingTimes()
    for number in range(100):
        times.add([(f"203.0.113.{number % 4}", 9000)], 0.0)
    assert times.find_heaviest(0.0) is None


@pytest.mark.parametrize(
    ("difference", "others"),
    [
        ({}, 0),
        ({"client": "192.0.2.1", "status": 200}, 0),
        ({"client": "192.0.2.1"}, 20),
        ({"user_agent": "Firefox"}, 20),
        ({"is_relayed": True}, 20),
    ],
)
def test_the_refusals_of_one_program_are_told_from_those_of_others(difference: dict[str, Any], others: int) -> None:
    refusals = Refusals()
    refusals.add([REFUSED] * 30 + [replace(REFUSED, **difference)] * 20, 0, 0.0)
    assert refusals.count_others(60.0) == others
    refusals.add([], 5, 1.0)
    assert refusals.count_others(60.0) == others + 5
    refusals.add([], 0, 71.0)
    assert refusals.count_others(71.0) is None


def test_pages_with_ids_and_the_addresses_of_one_network_count_together() -> None:
    assert name_page("/report/17/pdf") == "/report/*/pdf"
    assert name_client("2001:db8::1") == "2001:db8::/64"
    assert name_client("::ffff:203.0.113.9") == name_client("203.0.113.9") == "203.0.113.9"


def test_the_finding_and_its_alert_name_the_client_and_the_page_as_text() -> None:
    shop = SHOP.reports("web1", requests=100, failed=25, failing_s=20.0)
    shop = shop.reports(
        "web2", heavy_client=HeavyTraffic("203.0.113.9", 50, 90), heavy_page=HeavyTraffic("/\x1b", 9, 70)
    )
    [signal] = signals_from_status(shop.status())
    assert signal.code == "FM747"
    assert signal.cause.endswith(r"client 203.0.113.9 had 90 % (50 requests) and the page /\x1b had 70 % (9 requests)")


def test_a_heavy_page_alone_is_no_finding() -> None:
    assert SHOP.reports(heavy_page=HeavyTraffic("/", 900, 100)).status().green


@pytest.mark.parametrize("evidence", [{"served_ordinary": 80}, {"heavy_client": SOLE_CLIENT, "refused_others": 9}])
@pytest.mark.parametrize("lane", [{"refused": 800}, {"queued_s": 20.0}])
def test_absorbed_overload_is_a_notice(lane: dict[str, Any], evidence: dict[str, Any]) -> None:
    status = SHOP.reports("web1", requests=100, **lane, **evidence).status()
    assert status.green
    [signal] = signals_from_status(status)
    assert (signal.code, signal.level, signal.chosen) == ("FM762", "warning", True)


@pytest.mark.parametrize(
    "evidence",
    [
        {},
        {"served_ordinary": 1},
        {"served_ordinary": 79},
        {"heavy_client": HeavyTraffic("192.0.2.1", 9, 34), "refused_others": 0},
        {"heavy_client": SOLE_CLIENT},
        {"heavy_client": SOLE_CLIENT, "refused_others": 10},
    ],
)
def test_refusals_ring_if_hardly_anybody_else_is_served(evidence: dict[str, Any]) -> None:
    home_page = HeavyTraffic("/", 900, 100)
    status = SHOP.reports("web1", requests=100, refused=800, heavy_page=home_page, **evidence).status()
    [signal] = signals_from_status(status)
    assert (signal.code, signal.level) == ("FM747", "alarm")


def test_there_is_no_notice_while_ordinary_requests_fail() -> None:
    shop = SHOP.reports("web1", requests=100, failed=25, failing_s=20.0, refused=800, served_ordinary=80)
    assert [signal.code for signal in signals_from_status(shop.status())] == ["FM747"]


@pytest.mark.parametrize(("served", "said"), [(80, "800 got a 503"), (0, "refused 800")])
def test_the_dashboard_shows_the_notice_or_the_alarm_with_client_and_page_as_text(served: int, said: str) -> None:
    heavy_page = HeavyTraffic("/<b>", 900, 100)
    shop = SHOP.reports("web1", refused=800, served_ordinary=served, heavy_client=SOLE_CLIENT, heavy_page=heavy_page)
    facts = DashboardFacts(shop.seen.wall_s, shop.status(), shop.evidence, None)
    html = render_parts(facts, ViewerRights(names=True, past=True, owner=True)).parts["findings"]
    assert said in html
    assert "the client 203.0.113.9 had 99 % (900 requests) and the page /&lt;b&gt; had 100 %" in html
    [signal] = signals_from_status(shop.status())
    assert "the client 203.0.113.9 had 99 % (900 requests) and the page /<b> had 100 %" in signal.cause
