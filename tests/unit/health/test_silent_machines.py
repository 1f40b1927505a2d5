"""A machine that is off is one finding and one alert, and hides no other fault."""

from dataclasses import replace

import pytest

from flightmode.api.routes.build_status_response import strip_finding
from flightmode.api.state.health_findings import findings_at
from flightmode.health.cache_finding_codes import CacheAlone, SentinelSilent
from flightmode.health.facts import SILENT_S, CheckStage, HealthHooks
from flightmode.health.finding import Finding
from flightmode.health.finding_codes import CustomersUnseen, DiskNearlyFull, ProxySilent
from flightmode.health.silent_machines import fold_findings
from flightmode.health.worker_finding_codes import WorkersUnseen
from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.monitoring.resource_limits import LimitGauge, LimitKind, LimitMeasurements, LimitsReport
from flightmode.model.monitoring.status import FullStatus, StatusProcess
from flightmode.operations.checks.not_green_reasons import describe_unexplained_processes
from flightmode.parts.app.workers.rules.findings import check_workers
from flightmode.parts.dashboard.api.live_view import DashboardFacts, ViewerRights, render_parts
from flightmode.parts.entry.state.rules.site_facts import DEAD_S, SiteFacts
from tests.unit.alerts.rules.watch import ALONE, Watch
from tests.unit.health.flight_setup import GOOD, NOW, against, busy
from tests.unit.health.needs_setup import ALL, PAUSED, SOLO, votes
from tests.unit.health.sites import A1, A2, SHOP, Shop
from tests.unit.views import NOW_S, STATE, member, seen, store, view

NODES = Shop.of("ams", "fra")


def without(name: str, shop: Shop, state: ClusterState = STATE, *more: Finding) -> tuple[Finding, ...]:
    """Return the findings of a cluster with entries, workers and a cache, in which that node is silent."""
    alive = [each for each in ALL if each != name]
    cache = [kind.build_finding("no answer", name) for kind in (CacheAlone, SentinelSilent) if name in ALL]
    hooks = (
        *shop.evidence.expected.hooks,
        HealthHooks({CheckStage.BACKGROUND: (check_workers, lambda _: (*cache, *more))}),
    )
    expected = replace(shop.evidence.expected, hooks=hooks, app_machines=(name,), workers=("mail",))
    overview = replace(shop.seen, probes=tuple(each for each in shop.seen.probes if each.node != name))
    records = [replace(member(each), streaming=False) if name == state.leader else member(each) for each in ALL]
    etcd = store(*(seen(each, 90) if each.name == name else seen(each) for each in records), state=state)
    evidence = replace(shop.evidence, expected=expected, entry=SiteFacts(overview))
    return findings_at(view(alive[-1], store=etcd, survey=votes(*alive)), NOW_S, evidence)


STANDBY_OFF = without("fra", NODES.loses("fra").publishes(A1), SOLO)
OFF = {
    "standby": (STANDBY_OFF, "FM669"),
    "standby, still in DNS": (without("fra", NODES.loses("fra"), SOLO), "FM669"),
    "standby, with clients": (without("fra", NODES.proxy("fra", 90), SOLO), "FM669"),
    "witness": (without("wit", NODES), "FM669"),
    "primary": (without("ams", NODES.loses("ams").publishes(A2), SOLO), "FM653"),
    "application": (without("web2", SHOP.loses("web2").publishes(A1)), "FM741"),
}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("case", OFF)
def test_one_machine_is_one_finding_and_one_message(case: str) -> None:
    found, code = OFF[case]
    (one,) = fold_findings(found)
    assert (one.code, one.level, one.hurts) == (code, "alarm", any(each.hurts for each in found))
    assert all(each.code in f"{code} {one.what}" for each in found)
    assert "down or cut off" in one.what
    assert one.remedy.startswith("flightmode ")
    lines = against(replace(GOOD, lacks=found))
    assert len(lines) == len(found) > 1
    assert [each.evidence for each in lines if each.must_be_fixed] == [one.what]
    watch = Watch()
    watch.sees("hurt" if one.hurts else "served", *found, for_s=200, every_s=5)
    assert [each.signal.command for each in watch.book.alerts if each.sent] == [one.remedy]


def test_other_causes_keep_their_findings() -> None:
    shop, full = NODES.loses("fra").publishes(A1).proxy("ams", 90), DiskNearlyFull.build_finding("full", "fra")
    found = fold_findings(without("fra", shop, PAUSED, full))
    assert {each.code for each in found} == {"FM669", "FM683", "FM655", "FM665"}
    assert {each.code for each in fold_findings(without("wit", NODES, SOLO))} == {"FM669", "FM654"}


def test_a_dead_entry_on_a_living_machine_keeps_its_advice() -> None:
    (found,) = SHOP.fails(A2).publishes(A1).status().findings
    assert (found.silent_machine, found.remedy) == (None, "systemctl status flightmode-haproxy")


def test_missing_measurements_are_explained_only_by_a_dead_machine() -> None:
    limits = [LimitsReport(each, NOW - 9000 * (each == "fra")) for each in ("", *ALL)]
    facts = replace(GOOD, readings={x: busy(x) for x in ("ams", "wit")}, heard=("ams", "wit"), limits=limits)
    assert [each.must_be_fixed for each in against(facts)] == [True] * 4
    assert [each.code for each in against(replace(facts, lacks=STANDBY_OFF)) if each.must_be_fixed] == ["FM669"]


def test_an_effect_that_outlasts_the_machines_return_gets_its_alert() -> None:
    watch = Watch()
    watch.sees("served", *STANDBY_OFF, for_s=300, every_s=5)
    assert watch.sees("served", ALONE, for_s=30, every_s=5) == []
    watch.sees("served", ALONE, for_s=120, every_s=5)
    assert [each.signal.code for each in watch.book.alerts if each.sent and each.is_open] == ["FM654"]


def test_short_absences_put_no_alert_off_and_end_none() -> None:
    watch = Watch()
    for _ in range(2):
        watch.sees("served", ALONE, for_s=70, every_s=5)
        watch.sees("served", *STANDBY_OFF, for_s=70, every_s=5)
    assert [x.signal.code for x in watch.book.alerts if x.sent and x.is_open and not x.held] == ["FM654"]


def test_an_acknowledgement_covers_only_the_effects_before_it() -> None:
    watch = Watch()
    watch.sees("served", *(each for each in STANDBY_OFF if each.code != "FM654"), for_s=200, every_s=20)
    watch.acknowledge("FM669")
    watch.now_s += 20
    watch.sees("served", *STANDBY_OFF, for_s=1900, every_s=50)
    told = {each.signal.code: each.signal.level for each in watch.book.alerts if each.sent}
    assert told == {"FM669": "warning", "FM654": "alarm"}


def test_an_earlier_warning_still_rings_on_time() -> None:
    watch = Watch()
    watch.sees("served", ALONE, for_s=1500, every_s=50)
    watch.sees("served", *STANDBY_OFF, for_s=400, every_s=50)
    assert [x.signal.code for x in watch.book.alerts if x.sent and x.signal.level == "alarm"] == ["FM654"]


def test_a_machine_that_still_reports_is_not_to_be_started_and_keeps_its_faults() -> None:
    found = {each.code: each.what for each in fold_findings(without("fra", NODES.fails(A2).publishes(A1), SOLO))}
    assert {"FM669", "FM741", WorkersUnseen.code} == set(found)
    assert "console" not in found["FM669"]
    assert "Its proxy still reports" in found["FM669"]
    assert "Start it in your provider's console" in fold_findings(STANDBY_OFF)[0].what
    assert "flightmode node replace fra --by NEW=HOST" in fold_findings(STANDBY_OFF)[0].what


@pytest.mark.parametrize(("shop", "name"), [(NODES, "fra"), (SHOP, "web2")])
@pytest.mark.parametrize(("ago_s", "is_down"), [(19.5, True), (DEAD_S, True), (9, False)])
def test_a_report_from_before_an_address_died_is_no_sign_of_life(
    shop: Shop, name: str, ago_s: float, is_down: bool
) -> None:
    found = without(name, shop.fails(A2, DEAD_S).publishes(A1).reports(name, ago_s=ago_s).proxy(name, ago_s))
    assert [each.silent_machine for each in found if each.code == "FM741"] == [name if is_down else None]
    assert any("flightmode-haproxy" in each.remedy for each in fold_findings(found)) != is_down


@pytest.mark.parametrize(("shop", "name"), [(NODES, "fra"), (SHOP, "web2")])
@pytest.mark.parametrize(("ago_s", "is_down"), [(12.5, False), (SILENT_S, True)])
def test_an_entry_whose_haproxy_hangs_may_report_late(shop: Shop, name: str, ago_s: float, is_down: bool) -> None:
    hung = shop.fails(A2).publishes(A1).reports(name, ago_s=ago_s, is_running=False, apps=()).proxy(name, 60)
    assert [each.silent_machine for each in without(name, hung) if each.code == "FM741"] == [name if is_down else None]


def test_the_dashboard_shows_one_finding_and_no_command_for_the_dead_machine() -> None:
    shop = SHOP.loses("web2").publishes(A1)
    found = tuple(strip_finding(each) for each in STANDBY_OFF)
    facts = DashboardFacts(NOW, replace(shop.status(), findings=found), shop.evidence, None)
    html = render_parts(facts, ViewerRights(names=True, past=True, owner=True)).parts["findings"]
    assert html.count("<li>") == 1
    assert "FM654" in html
    assert "on fra: <code>" not in html


def test_a_finding_is_as_severe_as_its_worst_effect() -> None:
    found = [Finding(*each, silent_machine="web") for each in (("FM741", "warning"), ("FM683", "alarm"))]
    assert [(each.code, each.level) for each in fold_findings(found)] == [("FM741", "alarm")]


def test_an_application_machine_whose_proxy_reports_is_not_down() -> None:
    (found,) = SHOP.loses("web2").proxy("web2", 1).publishes(A1).status().findings
    assert (found.silent_machine, found.remedy) == (None, "systemctl status flightmode-haproxy")


def test_a_dead_machine_does_not_explain_its_shortage() -> None:
    full = LimitMeasurements((LimitGauge(LimitKind.INODES, "/", "the inodes", 99, 100),))
    limits = [*(LimitsReport(each, NOW) for each in ("", "ams", "wit")), LimitsReport("fra", NOW, full)]
    lines = against(replace(GOOD, heard=("ams", "wit"), limits=limits, lacks=STANDBY_OFF))
    assert [each.must_be_fixed for each in lines if "inodes" in each.evidence] == [True]


@pytest.mark.parametrize(("code", "remedies"), [(ProxySilent.code, []), (CustomersUnseen.code, ["flightmode upgrade"])])
def test_a_proxy_that_may_only_be_too_old_keeps_its_advice(code: str, remedies: list[str]) -> None:
    proxy = StatusProcess(machine="web", name="proxy", release=None, state="unknown")
    status = FullStatus(findings=(Finding(code, silent_machine="web"),), processes=(proxy,))
    assert [remedy for *_, remedy in describe_unexplained_processes(status)] == remedies
