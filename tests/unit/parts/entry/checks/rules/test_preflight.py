"""The lines of `preflight` about the web entry."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.api.routes.build_status_response import encode_status
from flightmode.health.preflight import FlightCheck, run_flight_checks
from flightmode.health.preflight_facts import FlightApiAnswers, FlightExpectations, build_flight_facts
from flightmode.model.monitoring.status import Status
from flightmode.model.text.time_units import DAY_S, HOUR_S
from flightmode.model.web.entry import (
    DnsProviderTrial,
    FailoverTrial,
    SiteCertificate,
)
from flightmode.model.web.floating_address import FloatingRecord, FloatingSettings
from flightmode.parts.entry.checks.rules.preflight import EntryPreflightFacts, build_entry_readiness, run_entry_checks
from flightmode.store import codec
from tests.unit.health.sites import SHOP, Shop
from tests.unit.parts.entry.overviews import NODES, ONE, SITE, TWO, WELL, heard, ledger, report

TRIALS = tuple(DnsProviderTrial(node, "new", servers=(("ns1", 0.2), ("ns2", 31.0)), ttl_s=60) for node in NODES)
LANDING_S = WELL.wall_s + DAY_S
FAILING = replace(
    WELL.certificate, renew_wall_s=WELL.wall_s, ends_wall_s=WELL.wall_s + 30 * DAY_S, problem="rate limit"
)


def lines(**change: Any) -> list[FlightCheck]:
    seen = replace(replace(WELL, trials=TRIALS), **change)
    return run_entry_checks(EntryPreflightFacts(seen, trial_ids={"new"}), NODES, LANDING_S)


def on_wit(**change: Any) -> dict[str, Any]:
    return {"trials": (*TRIALS[:2], replace(TRIALS[2], **change))}


def tried(id: str = "new", **result: Any) -> dict[str, Any]:
    ledger = replace(WELL.dns, trials=(FailoverTrial(id, "a.org", **result),))
    return {**on_wit(has_tried_addresses=True, names=("a.org",)), "dns": ledger}


def test_a_failover_that_has_worked_gets_a_line() -> None:
    found = lines(**tried(address=ONE, was_removed=True, has_passed=True))
    assert all(each.go for each in found)
    assert found[-2].evidence == f"{ONE} was removed from a.org, and added again"


def on_web2(**change: Any) -> dict[str, Any]:
    return {"entries": heard(report("web1"), report("web2", **change))}


def test_a_healthy_site_is_go_and_shows_the_time_of_each_server() -> None:
    found = lines(site=replace(SITE, ttl_s=300))
    assert [each.name for each in found if each.go] == ["entry", *["dns"] * 4, "https"]
    assert found[2].evidence == "the test record of ams reached ns1 after 0.2 s, ns2 after 31 s"


@pytest.mark.parametrize(
    ("change", "evidence"),
    [
        ({"site": replace(SITE, ttl_s=301)}, "entry.dns.ttl_s is 301 s"),
        ({"dns": ledger(ONE, TWO, ttl_s=3600)}, "serves a TTL of 3600 s"),
        (on_wit(ttl_s=3600), "serves a TTL of 3600 s"),
        (on_wit(problem="HTTP 403"), "of wit failed: HTTP 403"),
        (on_wit(servers=(("ns1", 0.0), ("ns2", None))), "ns2 never"),
        (on_wit(servers=()), "no name server"),
        (tried("old", address=ONE, has_passed=True), "at a.org was not tried"),
        (tried(problem="it needs two"), "not tried: it needs two"),
        (tried(address=ONE, problem="ignored"), f"{ONE} was not removed from a.org: ignored"),
        (tried(address=ONE, was_removed=True), "not added again to a.org"),
        (on_wit(id="old"), "wit has not answered"),
        ({"entries": heard(report("web1"))}, "web2 does not report"),
        (on_web2(ends_wall_s=LANDING_S), "expires in 24 h"),
        (on_web2(fingerprint=""), "web2 has no valid certificate"),
        (on_web2(peer_ends_wall_s=LANDING_S), "flightmode certs renew"),
        ({"certificate": SiteCertificate(problem="rate limit")}, "no certificate yet: rate limit"),
        ({"certificate": replace(FAILING, problem_wall_s=WELL.wall_s - 60)}, "not renewed: rate limit"),
        ({"certificate": replace(FAILING, problem_wall_s=WELL.wall_s - DAY_S)}, "renewal fails: rate limit"),
        ({"records_ago_s": None}, "can't be checked"),
    ],
)
def test_each_fault_is_one_no_go(change: dict[str, Any], evidence: str) -> None:
    (found,) = (each for each in lines(**change) if not each.go)
    assert evidence in f"{found.evidence} {found.remedy}"
    assert found.remedy


def test_a_floating_address_needs_no_dns_provider_but_a_holder() -> None:
    site = replace(SITE, ttl_s=None, floating=FloatingSettings("203.0.113.9", "hetzner"))
    held = FloatingRecord("203.0.113.9", holder="web1")
    assert all(each.go for each in lines(site=site, floating=held))
    for wrong in (FloatingRecord(), replace(held, problem="HTTP 401")):
        assert len([each for each in lines(site=site, floating=wrong) if not each.go]) == 1


def test_a_test_record_only_counts_as_missing_if_it_was_wanted() -> None:
    assert all(each.go for each in run_entry_checks(EntryPreflightFacts(WELL), NODES, LANDING_S))
    refused = run_entry_checks(EntryPreflightFacts(WELL, "no etcd", trial_ids=()), NODES, LANDING_S)
    assert [e.evidence for e in refused if not e.go] == ["no test record was written: no etcd"]


@pytest.mark.parametrize(
    ("shop", "evidence"),
    [
        (Shop.of("web1"), "only web1 has a web entry"),
        (SHOP.dns(problem="HTTP 401"), "HTTP 401"),
        (SHOP.site(ttl_s=None), "names no DNS provider"),
        (SHOP.drains("web1", 1), "flightmode undrain web1"),
        (SHOP.maintains(1), "flightmode maintenance off"),
    ],
)
def test_a_finding_of_the_entry_is_one_no_go(shop: Shop, evidence: str) -> None:
    status, wall_s = codec.from_data(Status, encode_status(shop.status())), shop.seen.wall_s
    told = FlightApiAnswers(
        status, None, None, None, None, parts=[build_entry_readiness(EntryPreflightFacts(shop.seen))]
    )
    checks = run_flight_checks(build_flight_facts(told, FlightExpectations({}, ()), wall_s, wall_s + DAY_S))
    (found,) = (each for each in checks if not each.go and each.name in ("cluster", "entry", "dns"))
    assert evidence in f"{found.evidence} {found.remedy}"


def judge_three_weeks(life_days: float, age_days: float, served_days: float = 0.0, **change: Any) -> bool:
    """Whether `https` says GO.  With `served_days`, one entry serves an older certificate that lasts so long."""
    begins_s = WELL.wall_s - age_days * DAY_S
    ends_s = begins_s + life_days * DAY_S
    times = {"begins_wall_s": begins_s, "ends_wall_s": ends_s, "renew_wall_s": begins_s + life_days * DAY_S * 2 / 3}
    served_s = WELL.wall_s + served_days * DAY_S if served_days else ends_s
    seen = replace(
        WELL,
        certificate=replace(WELL.certificate, **times, problem=change.pop("problem", ""), problem_wall_s=WELL.wall_s),
        entries=heard(report("web1", ends_wall_s=ends_s), report("web2", ends_wall_s=served_s)),
        **{"orders_ago_s": HOUR_S, **change},
    )
    found = run_entry_checks(EntryPreflightFacts(seen), NODES, WELL.wall_s + 21 * DAY_S)
    return all(each.go for each in found if each.name == "https")


@pytest.mark.parametrize("life_days", [45, 30, 6, 1])
def test_a_short_certificate_stops_a_flight_only_if_its_renewal_does_not_work(life_days: float) -> None:
    due_days = life_days * 2 / 3
    assert [judge_three_weeks(life_days, due_days * step / 30) for step in range(31)] == [True] * 31
    assert not judge_three_weeks(life_days, due_days, problem="the authority refuses")
    assert not judge_three_weeks(life_days, due_days + 0.1), "nobody has ordered the next one"
    assert not judge_three_weeks(life_days, 0.1, served_days=life_days / 3)
    assert judge_three_weeks(life_days, 0.0, served_days=life_days / 3, orders_ago_s=1.0)
    assert not judge_three_weeks(life_days, due_days, site=replace(SITE, has_own_certificate=True))
