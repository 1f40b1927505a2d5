"""Tests the hourly run of the `flightmode preflight` checks, which feeds the weekly report."""

from datetime import UTC

from flightmode.alerts.hourly_preflight import WeeklyReportDuty
from flightmode.health.preflight_facts import FlightExpectations
from flightmode.parts.entry.hooks.steward import HOOKS
from flightmode.steward.duty import DutyContext
from flightmode.store import codec
from tests.unit.alerts.weekly_report_setup import Cluster, no_tokens
from tests.unit.health.flight_facts_setup import NOW
from tests.unit.parts.entry.overviews import WELL
from tests.unit.views import STATE


async def test_each_look_counts_for_its_day_with_its_reasons() -> None:
    cluster = Cluster()
    judge = WeeklyReportDuty(cluster, FlightExpectations({}, ()), no_tokens, UTC, lambda: NOW)
    scene = DutyContext("wit", NOW, STATE, (), cluster)  # type: ignore[arg-type]
    for _ in range(2):
        await judge.work(scene)
    assert cluster.week is not None
    (day,) = cluster.week.days
    assert (day.date, day.looks, day.go) == ("2001-09-09", 2, 0)
    assert {each.key.split()[0] for each in cluster.week.chores} == {
        "capacity",
        "backup",
        "disk",
        "limits",
        "people",
        "updates",
    }, "what nobody answered; the rest is in order"


async def test_without_a_status_there_is_nothing_to_judge() -> None:
    """The alarms already report that no node answers."""
    cluster = Cluster(answers={})
    judge = WeeklyReportDuty(cluster, FlightExpectations({}, ()), no_tokens, UTC, lambda: NOW)
    await judge.work(DutyContext("wit", NOW, STATE, (), cluster))  # type: ignore[arg-type]
    assert cluster.week is None


async def test_the_web_entry_is_judged_without_a_test_record() -> None:
    assert HOOKS.read_readiness is not None
    for answers, is_go in (({"/entry": codec.to_data(WELL)}, True), ({}, False)):
        cluster = Cluster()
        cluster.answers |= answers
        judge = WeeklyReportDuty(
            cluster, FlightExpectations({}, (), has_entry=True), no_tokens, UTC, lambda: NOW, [HOOKS.read_readiness]
        )
        await judge.work(DutyContext("wit", NOW, STATE, (), cluster))  # type: ignore[arg-type]
        assert cluster.week is not None
        reasons = {each.key.split()[0] for each in cluster.week.chores}
        assert reasons.isdisjoint({"entry", "dns", "https"}) == is_go
