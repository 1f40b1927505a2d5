"""How the record opens and closes orders, and when a steward orders a catch-up."""

from dataclasses import replace

import pytest

from flightmode.api.routes.build_status_response import build_cluster_status
from flightmode.errors import BuildFailed, NoEarlierRelease, NotAllowed
from flightmode.health.facts import CustomerEvidence, Heard
from flightmode.model.app.app_report import AppReport
from flightmode.model.app.deploy_record import DeployDrain, DeployRecord
from flightmode.model.app.release_watch import ReleaseWatch
from flightmode.model.app.releases import (
    KEPT_OUTCOMES,
    DeployResult,
    OrderKind,
    OrderOutcome,
    OrderRequest,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.model.traffic.proxy_traffic import ProxyTraffic
from flightmode.parts.app.deploy.rules.catch_up import LONGEST_WAIT_S, SETTLE_S, MachineReleases, advance_catch_up
from flightmode.parts.app.deploy.rules.orders import (
    Orderer,
    end_order,
    fail_order,
    find_deputy_rollback,
    may_have_trial,
    open_order,
)
from tests.unit.health.workers_setup import EXPECTED
from tests.unit.views import view

RECORD = ReleasesRecord(deploys=DeployRecord(history=("a", "b")))


def carry_out(record: ReleasesRecord, order_id: str, kind: OrderKind, *history: str) -> ReleasesRecord:
    """Open an order and end it.  With a `history`, it has changed the releases."""
    request = OrderRequest(order_id, kind, history[-1] if history else "", settings={"build": "make"})
    order = ReleaseOrder(request, "operator", 0.0)
    deploys = DeployRecord(history=history) if history else record.deploys
    return end_order(replace(record, order=order, deploys=deploys), OrderOutcome(order, 0.0, DeployResult(())))


def list_ids(record: ReleasesRecord) -> list[str]:
    return [outcome.order.request.id for outcome in record.outcomes]


def test_catch_ups_push_out_no_recent_outcome_and_nothing_pushes_out_the_last_trial() -> None:
    record = carry_out(carry_out(RECORD, "old-trial", OrderKind.TRIAL), "trial", OrderKind.TRIAL)
    for number in range(KEPT_OUTCOMES):
        record = carry_out(record, f"restart-{number}", OrderKind.RESTART)
    for number in range(30):
        record = carry_out(record, f"catch-up-{number}", OrderKind.CATCH_UP)
    assert list_ids(record) == ["trial", *(f"restart-{n}" for n in range(3, 10)), "catch-up-28", "catch-up-29"]
    assert not any(outcome.order.request.settings for outcome in record.outcomes)


def test_a_late_outcome_does_not_end_another_order() -> None:
    record = replace(RECORD, order=ReleaseOrder(OrderRequest("new", OrderKind.ROLLBACK), "operator", 0.0))
    late = OrderOutcome(ReleaseOrder(OrderRequest("old", OrderKind.CATCH_UP), "ams", 0.0), 0.0, DeployResult(()))
    assert end_order(record, late) == record


@pytest.mark.parametrize("kind", [OrderKind.ROLLBACK, OrderKind.TRIAL])
def test_a_deputy_goes_back_once_for_each_deploy_however_many_orders_follow(kind: OrderKind) -> None:
    record = carry_out(RECORD, "deploy", OrderKind.DEPLOY, "a", "b", "c")
    assert find_deputy_rollback(record) == "b"
    record = carry_out(record, "back", kind, "a", "b")
    for number in range(2 * KEPT_OUTCOMES):
        record = carry_out(record, f"restart-{number}", OrderKind.RESTART)
    with pytest.raises(NotAllowed, match="already gone back to b"):
        find_deputy_rollback(record)
    assert find_deputy_rollback(carry_out(record, "again", OrderKind.DEPLOY, "a", "b", "d")) == "b"


def test_a_deputy_goes_back_from_a_release_that_an_older_version_has_deployed() -> None:
    with pytest.raises(NoEarlierRelease):
        find_deputy_rollback(ReleasesRecord())
    assert find_deputy_rollback(carry_out(ReleasesRecord(), "first", OrderKind.CATCH_UP, "a", "b")) == "a"
    with pytest.raises(NotAllowed):
        find_deputy_rollback(carry_out(ReleasesRecord(), "first", OrderKind.ROLLBACK, "a", "b"))


@pytest.mark.parametrize(("target", "is_rollback", "release"), [("d", False, "c"), ("b", True, "b")])
def test_after_an_interruption_a_deputy_goes_back_no_further(target: str, release: str, *, is_rollback: bool) -> None:
    deploys = DeployRecord(history=("a", "b", "c"), target=target, is_rollback=is_rollback)
    assert find_deputy_rollback(ReleasesRecord(deploys=deploys, deployed="c")) == release


def test_the_owner_s_rollback_takes_over_the_aim_of_a_trial() -> None:
    trial = ReleaseOrder(OrderRequest("trial", OrderKind.TRIAL, "a"), "ams", 0.0)
    rollback = ReleaseOrder(OrderRequest("back", OrderKind.ROLLBACK, without=("fra",)), "operator", 0.0)
    order = open_order(replace(RECORD, order=trial), rollback, Orderer.OWNER).order
    assert order is not None
    assert (order.request.id, order.request.release) == ("back", "a")


def test_only_the_wanted_release_gets_a_trial_and_only_between_changes() -> None:
    watched = replace(RECORD, watch=ReleaseWatch("b", "a", 0.0))
    restart = ReleaseOrder(OrderRequest("1", OrderKind.RESTART), "operator", 0.0)
    assert may_have_trial(watched, 1.0)
    assert not may_have_trial(replace(watched, deploys=DeployRecord(history=("a", "b", "c"))), 1.0)
    assert not may_have_trial(replace(watched, deploys=DeployRecord(history=("a", "b"), target="c")), 1.0)
    assert not may_have_trial(replace(watched, order=restart), 1.0)


def advance(record: ReleasesRecord, releases: MachineReleases, wall_s: float) -> ReleasesRecord:
    return advance_catch_up(record, releases, order_id=f"at-{wall_s:.0f}", by="ams", wall_s=wall_s)


DRAINED = ReleasesRecord(deploys=DeployRecord(history=("b",), drains=(DeployDrain("fra", 0.0),)))


@pytest.mark.parametrize(
    ("record", "fra", "reason"),
    [
        (RECORD, "b", None),
        (RECORD, None, None),
        (RECORD, "a", "fra does not run the wanted release"),
        (RECORD, "", "fra does not run the wanted release"),
        (DRAINED, None, None),
        (DRAINED, "b", "fra is still drained after a deploy"),
        (ReleasesRecord(), "", None),
        (ReleasesRecord(), "b", "the cluster has not read the machines' releases"),
    ],
)
def test_only_a_machine_that_reports_causes_a_catch_up(
    record: ReleasesRecord, fra: str | None, reason: str | None
) -> None:
    order = advance(record, {"ams": None, "fra": fra}, 0.0).order
    assert (order and order.request.reason) == reason


def test_failing_catch_ups_back_off_but_another_machine_does_not_wait_for_that() -> None:
    record = RECORD
    ordered_s = []
    for wall_s in range(0, 6000, 5):
        # The machine's report changes, and is sometimes missing.
        record = advance(record, {"ams": "b", "fra": f"x{wall_s}" if wall_s % 30 != 25 else None}, wall_s)
        if record.order is not None:
            ordered_s.append(wall_s)
            record = fail_order(record, BuildFailed("the disk is full"), wall_s)
    assert ordered_s[:5] == [0, 30, 90, 210, 450]
    assert ordered_s[-1] - ordered_s[-2] == LONGEST_WAIT_S
    both = {"ams": "a", "fra": "a"}
    assert advance(record, both, ordered_s[-1] + SETTLE_S - 1).order is None
    assert advance(record, both, ordered_s[-1] + SETTLE_S).order is not None
    assert advance(record, {"ams": "b", "fra": "b"}, ordered_s[-1] + SETTLE_S).catch_up is None


def list_findings(record: ReleasesRecord, fra: str) -> list[str]:
    reports = (Heard("ams", 0, ProxyTraffic(app=AppReport("b"))), Heard("fra", 0, ProxyTraffic(app=AppReport(fra))))
    about = view("wit")
    status = build_cluster_status(about, None, about.now_s, CustomerEvidence(EXPECTED, 99, reports, releases=record))
    return [finding.what for finding in status.findings if finding.code == "FM867"]


def test_the_third_failed_catch_up_is_a_finding_until_the_machine_has_the_release() -> None:
    record = RECORD
    for wall_s in (0, 30, 90):
        record = advance(record, {"ams": "b", "fra": "a"}, wall_s)
        assert list_findings(record, "a") == []
        record = fail_order(record, BuildFailed("a password"), wall_s)
    (text,) = list_findings(record, "a")
    assert text.startswith("fra does not run the wanted release")
    assert text.endswith("has failed with FM822")
    assert list_findings(record, "b") == []
