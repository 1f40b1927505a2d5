"""The verdict on the customers, as /status gives it."""

from dataclasses import replace

import pytest

from flightmode.decide.member_record import add_publish_if_due
from flightmode.health.facts import CustomerEvidence, ExpectedReporters, Heard
from flightmode.model.cluster.decision import Decision
from flightmode.model.postgres.postgres_state import PostgresRunState, PrimaryProbe
from flightmode.model.traffic.customer_verdict import WebsiteCheck, WebsiteChecks
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from tests.unit.health.customers_setup import BUSY, WAITING, WEB, heard, status, with_leader
from tests.unit.views import NOW_S, READY, member, seen, store, view

TWO = ExpectedReporters(apps=(*WEB.apps, ("web2", "10.0.0.10")))


def looks(*failing_s: float | None) -> CustomerEvidence:
    found = (WebsiteChecks((WebsiteCheck("shop", each, "HTTP 500"),)) for each in failing_s)
    return CustomerEvidence(ExpectedReporters(sites=("shop",)), sites=tuple(zip("abc", found, strict=False)))


CASES: dict[str, tuple[CustomerEvidence, str, list[str]]] = {
    "a proxy reports": (heard(WEB, Heard("web", 4, BUSY)), "served", []),
    "a proxy restarts": (heard(WEB, Heard("web", 15, BUSY)), "served", []),
    "clients wait": (heard(WEB, Heard("web", 4, WAITING)), "hurt", ["FM975"]),
    "the only proxy is dead": (heard(WEB, Heard("web", 21, BUSY)), "stopped", ["FM683"]),
    "one of two proxies is dead": (
        heard(TWO, Heard("web", 21, BUSY), Heard("web2", 1, ProxyTraffic())),
        "hurt",
        ["FM683"],
    ),
    "a listed proxy was stopped": (
        heard(WEB, Heard("web", 21, replace(BUSY, leaving=True))),
        "stopped",
        ["FM683"],
    ),
    "a takeover": (
        heard(WEB, Heard("web", 99, BUSY), Heard("web", 1, BUSY)),
        "served",
        [],
    ),
    "a proxy was never heard": (heard(WEB), "stopped", ["FM683"]),
    "the node has just started": (heard(WEB, listened_s=3), "unknown", ["FM686"]),
    "an old release only asks": (heard(WEB, Heard("web", 1)), "unknown", ["FM686"]),
    "an old release has died": (heard(WEB, Heard("web", 21)), "stopped", ["FM683"]),
    "an unlisted proxy dies": (
        heard(ExpectedReporters(), Heard("ams", 21, BUSY)),
        "hurt",
        ["FM683"],
    ),
    "an unlisted proxy was stopped": (
        heard(ExpectedReporters(), Heard("ams", 21, replace(BUSY, leaving=True))),
        "served",
        [],
    ),
    "an unlisted proxy was idle": (
        heard(ExpectedReporters(), Heard("x", 21, ProxyTraffic())),
        "served",
        [],
    ),
    "the operator's laptop sleeps": (
        heard(ExpectedReporters(), Heard("operator", 21, BUSY)),
        "served",
        [],
    ),
    "the site answers": (looks(None, None, None), "served", []),
    "the site is down": (looks(20, 16, None), "hurt", ["FM684"]),
    "the site is being deployed": (looks(10, 10, 10), "served", []),
    "one node can't reach the site": (looks(300, None, None), "served", []),
    "the only node that looks sees it down": (looks(20), "hurt", ["FM684"]),
    "nobody looks at the site": (looks(), "unknown", ["FM686"]),
}


@pytest.mark.parametrize("name", CASES)
def test_the_verdict_follows_the_evidence(name: str) -> None:
    evidence, verdict, codes = CASES[name]
    found = status(evidence)
    assert (found.customers, [each.code for each in found.findings]) == (verdict, codes)
    assert found.green is (verdict == "served")
    assert ("can survive any single failure" in found.headline) is found.green
    assert ("is primary" in found.headline) is (verdict in ("served", "unknown"))


def test_a_primary_that_refuses_the_write_probe_stops_customers() -> None:
    found = status(CustomerEvidence(), with_leader(writes_fail="database is not accepting commands"))
    (finding,) = found.findings
    assert (found.customers, finding.code) == ("stopped", "FM685")
    assert finding.what.endswith("database is not accepting commands")


def test_without_a_primary_the_waits_are_not_a_second_finding() -> None:
    found = status(heard(WEB, Heard("web", 4, WAITING)), with_leader(run=PostgresRunState.STOPPED))
    assert found.customers == "stopped"
    assert [each.code for each in found.findings if each.hurts] == ["FM652"]


def test_what_hurts_comes_before_other_alarms() -> None:
    no_standby = store(seen(member("ams")), seen(member("fra"), 30), seen(member("wit")))
    found = status(heard(WEB, Heard("web", 4, WAITING)), no_standby)
    assert [each.hurts for each in found.findings][:2] == [True, False]


def test_a_proxy_that_only_shows_in_postgres_is_unknown_and_not_dead() -> None:
    about = with_leader(readiness=replace(READY, clients=("10.9.9.9",)))
    assert status(heard(WEB), about).customers == "unknown"


@pytest.mark.parametrize(("failing_s", "primary_s", "published"), [(11, 99, "no XIDs"), (9, 99, None), (99, 9, None)])
def test_the_primary_publishes_a_write_probe_that_has_failed_for_ten_seconds(
    failing_s: float, primary_s: float, published: str | None
) -> None:
    probe = PrimaryProbe(unwritten_since_s=NOW_S - failing_s, unwritten_why="no XIDs\nHINT: vacuum")
    memory = replace(view().memory, primary_since_s=NOW_S - primary_s, published_s=0.0)
    decision = add_publish_if_due(view(probe=probe, memory=memory), Decision("", "", (), memory, 1.0))
    assert decision.memory.published is not None
    assert decision.memory.published.writes_fail == published
