"""The alerts about the web entry, and their timing."""

from flightmode.alerts.rules.availability import ServiceLevel
from flightmode.alerts.rules.messages import AlertText
from flightmode.alerts.rules.signals import service_level_from_status
from flightmode.api.routes.build_status_response import encode_status
from flightmode.health.outside_heartbeat_rules import HURT, reason_to_withhold_ping
from flightmode.model.monitoring.status import Status
from flightmode.store import codec
from tests.unit.alerts.rules.watch import Watch
from tests.unit.health.sites import A2, DAY_S, SHOP, Shop


def status_of(shop: Shop) -> Status:
    return codec.from_data(Status, encode_status(shop.status()))


def messages(watch: Watch, shop: Shop, for_s: int, every_s: int = 5) -> list[AlertText]:
    status = status_of(shop)
    findings = status.findings
    return watch.sees(str(status.customers), *findings, for_s=for_s, every_s=every_s)


def test_a_failover_of_dns_rings_nobody_and_the_lost_machine_is_a_warning() -> None:
    watch, lost = Watch(), SHOP.loses("web1")
    assert messages(watch, lost, 25) == []
    (text,) = messages(watch, lost.publishes(A2), 300)
    assert not text.loud
    assert text.title.endswith("the next failure would stop them.")


def test_a_dead_address_that_stays_rings_and_further_causes_join_its_alert() -> None:
    watch, lost = Watch(), SHOP.loses("web1").dns(problem="HTTP 500")
    (text,) = messages(watch, lost, 30)
    assert text.loud
    assert "the entry on web1 is down" in text.body
    later = messages(watch, lost.without_apps().website_fails(), 240)
    assert {each.question for each in later} <= {text.question}


def test_a_drain_with_its_reboot_is_quiet_and_a_forgotten_one_rings() -> None:
    watch, drained = Watch(), SHOP.drains("web1", 60).publishes(A2)
    assert messages(watch, drained.loses("web1"), 3600, 20) == []
    assert [each.loud for each in messages(watch, drained, 1820, 20)] == [False, True]


def test_maintenance_is_quiet_but_not_served_and_a_forgotten_one_rings() -> None:
    watch, planned = Watch(), SHOP.maintains(60).without_apps().website_fails()
    assert messages(watch, planned, 3600, 20) == []
    assert (
        service_level_from_status(status_of(planned)),
        reason_to_withhold_ping(status_of(planned)),
    ) == (ServiceLevel.HURT, "")
    assert [each.loud for each in messages(watch, planned.maintains(3600), 10)] == [True]
    assert reason_to_withhold_ping(status_of(planned.maintains(3600))) == HURT


def test_a_layout_that_the_user_chose_is_one_warning_and_never_rings() -> None:
    assert [each.loud for each in messages(Watch(), Shop.of("web1"), 86400, 600)] == [False]


def test_a_certificate_that_ends_rings_without_blaming_the_next_failure() -> None:
    watch, shop = Watch(), SHOP.expires(DAY_S)
    watch.now_s = status_of(shop).wall_s
    texts = messages(watch, shop, int(DAY_S * 0.8), 600)
    assert [each.loud for each in texts[:2]] == [False, True]
    assert texts[1].title.endswith("a certificate expires soon.")


def test_a_certificate_that_has_ended_rings_after_half_an_hour() -> None:
    watch, shop = Watch(), SHOP.expires(-1)
    watch.now_s = status_of(shop).wall_s
    assert any(each.loud for each in messages(watch, shop, 2400, 300))
