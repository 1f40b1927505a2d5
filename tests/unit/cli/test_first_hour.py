"""A new cluster says what comes next, and calls nothing a fault that is only not done yet."""

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from flightmode.cli.commands.deploy import list_steps_to_flight
from flightmode.cli.preflight_report import show_checks
from flightmode.health.finding import Finding, Level
from flightmode.health.preflight import show_findings
from flightmode.model.app.app_report import AppReport
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.parts.entry.drain.rules.progress import list_undrain_waits
from flightmode.parts.entry.haproxy.rules.stats import NOT_CHECKED_YET
from flightmode.parts.entry.state.node_requests import describe_wait
from tests.unit.health.flight_setup import GOOD, against
from tests.unit.health.sites import SHOP, Shop


def test_only_a_deployed_application_can_fail() -> None:
    shop = SHOP.without_apps().certificate(fingerprint="").reports(fingerprint="").publishes()
    expected = replace(shop.evidence.expected, app_machines=("web1", "web2"))
    shop = replace(shop, evidence=replace(shop.evidence, expected=expected))
    empty = ProxyTraffic(app=AppReport(release=""))
    status = shop.proxy("web1", 1, empty).proxy("web2", 1, empty).status()
    assert status.headline.endswith("is primary, but your site is not up yet")
    (found,) = status.findings
    assert (found.code, found.what, found.remedy) == ("FM758", "nothing is deployed yet", "flightmode deploy")
    (found,) = shop.proxy("web1", 1, empty).proxy("web2", 1, ProxyTraffic(app=AppReport(release="a"))).status().findings
    assert "fails" in found.what


def test_a_failed_health_check_is_quoted_once_the_restart_no_longer_explains_it() -> None:
    wait, _ = list_undrain_waits(SHOP.app("web1", is_up=False, evidence="HTTP 503").seen, "web1", 7)
    assert describe_wait(wait, 1) == "waiting for the entries to check the application on web1"
    assert "HTTP 503" in describe_wait(wait, 15)


def test_preflight_asks_for_a_person_before_it_misses_a_steward() -> None:
    found = against(replace(GOOD, alarms=None, answered={}))
    assert [(x.name, x.part_of) for x in found] == [("calm", "people"), ("people", None)]
    assert {x.remedy for x in found} == {"flightmode people add owner"}
    assert [x.remedy for x in against(replace(GOOD, alarms=None))] == ["systemctl status flightmode-steward"]


def test_the_first_deploy_names_only_what_is_missing() -> None:
    bare = Mock(path=Path("f.toml"), config=Mock(people={}, backup=Mock(kind=None)))
    said = "\n".join(list_steps_to_flight(bare))
    assert "add [backup]" in said
    assert "flightmode people add owner --config f.toml" in said
    assert list_steps_to_flight(Mock(path=Path("f.toml"))) == ["Before you fly: flightmode preflight --config f.toml"]


def test_an_empty_site_with_its_own_certificate_is_down_only_if_customers_may_miss_it() -> None:
    shop = SHOP.site(has_own_certificate=True, ttl_s=None).without_apps().reports(requests=0)
    expected = replace(shop.evidence.expected, app_machines=("web1", "web2"))
    shop, empty = replace(shop, evidence=replace(shop.evidence, expected=expected)), ProxyTraffic(app=AppReport())
    old = shop.proxy("web1", 1, empty).proxy("web2", 1, empty)
    new = old.just_provisioned()
    assert "FM758" in {each.code for each in new.status().findings}
    believed = new.app("web2", seen_by="web1", is_up=True)  # Its new HAProxy has not checked yet.
    assert not any(each.hurts for site in (new, believed) for each in site.status().findings)
    unread = new.proxy("web2", 1, ProxyTraffic(app=AppReport(problem="no access")))
    unreachable = new.app("web1", is_up=True)
    for down in (old, new.reports("web1", requests=1, failed=1), unread, unreachable):
        assert [each.code for each in down.status().findings if each.hurts] == ["FM744"]


@pytest.mark.parametrize(("why", "is_down"), [(NOT_CHECKED_YET, False), ("the connection is refused", True)])
def test_a_site_that_nobody_has_probed_is_down_only_after_a_failed_check(why: str, is_down: bool) -> None:
    shop = Shop.of("web1").app("web1", is_up=False, evidence=why)
    status = shop.but(probes=tuple(replace(each, looks=()) for each in shop.seen.probes)).status()
    assert any(each.hurts for each in status.findings) == is_down
    assert status.findings


def test_preflight_names_the_machine_on_which_to_type(capsys: pytest.CaptureFixture[str]) -> None:
    found = [Finding("FM664", Level.ALARM, "the disk is full", each, "ams") for each in ("df -h", "flightmode status")]
    show_checks(show_findings(cluster=found), 0.0)
    said = capsys.readouterr().out
    assert "type, on ams: df -h\n" in said
    assert "type: flightmode status\n" in said
