"""What runs out is reported with its date, and a healthy cluster stays quiet."""

import random
from collections.abc import Callable, Iterator
from dataclasses import replace

import pytest

from flightmode.alerts.rules.signals import signals_from_findings
from flightmode.health.preflight import FlightCheck, show_finding
from flightmode.health.resource_shortages import check_resource_limits, find_shortages
from flightmode.health.resource_trends import DAY_S, HOUR_S, merge_with_history
from flightmode.model.monitoring.resource_limits import (
    LimitDeadline,
    LimitGauge,
    LimitHazard,
    LimitKind,
    LimitMeasurements,
    LimitsReport,
)
from flightmode.store import codec

START = 1_800_000_000
M = 1_000_000
KEY = LimitGauge(LimitKind.SEQUENCE, "5/1", "the sequence ids", 0, 2000 * M, database=5)
XIDS = LimitGauge(LimitKind.XIDS, "age", "its transaction IDs", 0, 2144 * M, normal=300 * M)
SLOT = LimitGauge(LimitKind.SLOT, "reports", "the WAL of a slot", 0, 5000 * M, normal=250 * M)
Use = Callable[[float], float]


def watched(gauge: LimitGauge, use: Use, hours: float, step_s: int = HOUR_S) -> Iterator[LimitsReport]:
    """Yield the report after each look.  `use` takes the hours since the first."""
    found = LimitMeasurements()
    for at_s in range(0, int(hours * HOUR_S) + 1, step_s):
        now = LimitMeasurements((replace(gauge, used=int(use(at_s / HOUR_S))),))
        found = merge_with_history(found, now, START + at_s)
        yield LimitsReport("", START + at_s, found)


def after(gauge: LimitGauge, use: Use, hours: float, step_s: int = HOUR_S) -> LimitsReport:
    return list(watched(gauge, use, hours, step_s))[-1]


def levels(report: LimitsReport, later_s: float = 0, landing_s: float = 0) -> list[tuple[str, bool]]:
    return [
        (x.code, x.level == "alarm") for x in find_shortages(report, report.wall_s + later_s, landing_s) if x.is_concern
    ]


def boarding(report: LimitsReport, days: float = 1) -> list[FlightCheck]:
    return [
        show_finding("limits", each)
        for each in check_resource_limits([report], (), report.wall_s, report.wall_s + days * DAY_S)
    ]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(
    ("gauge", "use"),
    [
        pytest.param(XIDS, lambda h: 50 * M + h * 19 * M % (220 * M), id="freezing, when busy"),
        pytest.param(replace(XIDS, normal=1700 * M), lambda h: h * 9 * M % (1550 * M), id="late freezing"),
        pytest.param(KEY, lambda h: 5 * M + h * 1000 + (h > 2) * 1500 * M, id="setval"),
        pytest.param(KEY, lambda h: min(max(h - 2.5, 0), 1) * 1500 * M, id="an early import"),
        pytest.param(KEY, lambda h: min(max(h - 70, 0), 3) * 500 * M, id="an import overnight"),
        pytest.param(SLOT, lambda h: random.Random(h).random() * 200 * M, id="a consumer"),
    ],
)
def test_a_healthy_cluster_stays_quiet(gauge: LimitGauge, use: Use) -> None:
    assert [each for report in watched(gauge, use, 240) for each in levels(report)] == []


def test_steady_use_gives_a_date_and_then_a_warning_and_an_alarm() -> None:
    reports = list(watched(KEY, lambda h: h * 5 * M, 380))
    assert (levels(reports[63]), levels(reports[65])) == ([], [("FM981", False)])
    assert (levels(reports[375]), levels(reports[377])) == ([("FM981", False)], [("FM981", True)])
    (found,) = find_shortages(reports[160], reports[160].wall_s)
    assert found.what == (
        "PostgreSQL has used 40% of the sequence ids. At this rate, the rest is gone in 10 days (2027-02-01 00:00 UTC)."
    )
    assert [boarding(reports[160], days)[0].go for days in (6.9, 7.1)] == [True, False]
    assert "gone in 10 days" in boarding(reports[160])[0].evidence
    assert levels(reports[10], landing_s=reports[10].wall_s + 14 * DAY_S) == [("FM981", False)]


@pytest.mark.parametrize(
    ("gauge", "use", "hours"),
    [
        pytest.param(XIDS, lambda h: 250 * M + h * 10 * M, 6, id="vacuum is stuck"),
        pytest.param(KEY, lambda h: (h + 1) // 24 * 150 * M, 73, id="a nightly job"),
        pytest.param(KEY, lambda h: 9 * M + max(h - 50, 0) * 20 * M, 55, id="a runaway loop"),
        pytest.param(KEY, lambda h: (h // 24 * 16 + min(h % 24, 16)) * 12 * M, 24, id="office hours"),
    ],
)
def test_each_shape_of_growth_is_found(gauge: LimitGauge, use: Use, hours: int) -> None:
    assert [alarm for _, alarm in levels(after(gauge, use, hours))] == [False]


def test_the_last_minutes_count_only_for_what_fills_a_disk_within_hours() -> None:
    def surge(hours: float) -> float:
        return 300 * M + hours * 1500 * M

    assert levels(after(SLOT, surge, 0.1, 60)) == [("FM983", True)]
    assert levels(after(SLOT, lambda h: surge(h / 9), 0.1, 60)) == []
    assert levels(after(KEY, surge, 0.1, 60)) == []
    report = after(KEY, lambda h: 1800 * M + h * 50 * M, 0.1, 60)
    assert "At the rate of the last minutes, the rest is gone in 4 h" in boarding(report)[0].evidence


@pytest.mark.parametrize(
    ("kind", "code", "warning", "alarm"),
    [
        (LimitKind.XIDS, "FM979", 50, 90),
        (LimitKind.MULTIXACTS, "FM980", 50, 90),
        (LimitKind.SEQUENCE, "FM981", 85, 99),
        (LimitKind.INODES, "FM982", 85, 97),
        (LimitKind.SLOT, "FM983", 50, 85),
        (LimitKind.TEMPORARY, "FM984", 50, 85),
    ],
)
def test_what_is_nearly_used_up_needs_no_trend(kind: LimitKind, code: str, warning: int, alarm: int) -> None:
    def at(used: int, *, urgent: bool = True) -> LimitsReport:
        return LimitsReport("", START, LimitMeasurements((LimitGauge(kind, "", "", used, 100, urgent=urgent),)))

    found = [levels(at(used)) for used in (warning - 1, warning, alarm - 1, alarm)]
    assert found == [[], [(code, False)], [(code, False)], [(code, True)]]
    assert levels(at(100, urgent=False)) == [(code, False)]
    (line,) = boarding(at(warning))
    assert (line.must_be_fixed, line.remedy) == (True, f"flightmode explain {code}")


def test_a_deadline_warns_in_time_and_must_be_after_the_landing() -> None:
    def ending(days: float, *, urgent: bool = True) -> LimitsReport:
        deadline = LimitDeadline("1", "The password", START + days * DAY_S, 14 * DAY_S, urgent=urgent)
        return LimitsReport("", START, LimitMeasurements(deadlines=(deadline,)))

    found = [levels(ending(days)) for days in (15, 13, 0.9, -1)]
    assert found == [[], [("FM985", False)], [("FM985", True)], [("FM985", True)]]
    assert levels(ending(-1, urgent=False)) == [("FM985", False)]
    assert [boarding(ending(20), days)[0].go for days in (16, 18)] == [True, False]


def test_a_hazard_counts_once_it_has_lasted_and_a_dormant_one_only_before_a_flight() -> None:
    held = LimitMeasurements(hazards=(LimitHazard(LimitKind.VACUUM_HELD, "slot a 7", "Held.", after_s=7200),))
    first = merge_with_history(LimitMeasurements(), held, START)
    for later_s, expected in ((7199, []), (7200, [("FM987", False)])):
        report = LimitsReport("", START + later_s, merge_with_history(first, held, START + later_s))
        assert levels(report) == expected
    dormant = LimitMeasurements(hazards=(LimitHazard(LimitKind.SEQUENCE, "", "Behind.", dormant=True),))
    report = LimitsReport("", START, dormant)
    assert (levels(report), boarding(report)[0].must_be_fixed) == ([], True)


def test_a_look_that_fails_or_is_old_is_unknown() -> None:
    well, unknown = LimitsReport("", START), [("FM988", False)]
    assert (levels(well, 299), levels(well, 301)) == ([], unknown)
    failing = replace(well, problem="no", problem_wall_s=START - 10)
    assert (levels(failing), boarding(failing)[0].must_be_fixed) == ([], True)
    assert levels(replace(failing, problem_wall_s=START - 300)) == unknown
    stale = [replace(well, node=name) for name in ("ams", "fra")]
    assert [
        each.node
        for each in check_resource_limits(stale, ["ams", "fra"], START + 999, 0, heard=["fra"])
        if each.is_concern
    ] == ["fra"]
    assert show_finding("", check_resource_limits(None, (), START, START)[0]).must_be_fixed
    assert show_finding("", check_resource_limits([well], ("ams",), START, START, START - 999)[0]).must_be_fixed


def test_a_first_look_or_trend_is_not_known_yet_and_keeps_the_cluster_green() -> None:
    assert [x.pending for x in check_resource_limits([], ("ams",), START, START, START - 9)] == [True] * 2
    for report in (LimitsReport("", START, pending=3), after(KEY, lambda _: 900 * M, 4)):
        assert (levels(report), [each.pending for each in boarding(report)]) == ([], [True])
    assert boarding(after(KEY, lambda _: 900 * M, 5))[0].go
    assert boarding(after(KEY, lambda _: 9 * M, 0))[0].go


@pytest.mark.slow
def test_thousands_of_sequences_make_a_small_report_and_one_alert() -> None:
    old = after(KEY, lambda h: 1000 * M + h, 200).found.gauges[0]
    many = [replace(old, key=str(n), used=1800 * M + n, name="x" * 99) for n in range(2000)]
    fast = replace(old, key="fast", used=9 * M)
    now_s = START + 200 * HOUR_S
    found = merge_with_history(LimitMeasurements(), LimitMeasurements((*many, fast)), now_s, {"fast": 1e4})
    report = LimitsReport("", now_s, found)
    assert {"1999", "fast"} < {each.key for each in found.gauges}
    assert len(codec.dump(report)) < 20_000
    (signal,) = signals_from_findings(find_shortages(report, now_s))
    assert (signal.key, signal.level, signal.cause.count("has used")) == ("FM981", "warning", 3)
    assert signal.cause.endswith("There are more of this kind.")


@pytest.mark.parametrize(("used", "words"), [(2100, "will be affected"), (2144, "errors now")])
def test_what_has_run_out_is_not_told_as_the_future(used: int, words: str) -> None:
    report = after(XIDS, lambda _: used * M, 0)
    (signal,) = signals_from_findings(find_shortages(report, report.wall_s))
    assert words in signal.customers


def test_a_clock_that_is_set_back_does_not_stop_the_history() -> None:
    found = after(KEY, lambda h: h * M, 30).found
    (gauge,) = merge_with_history(found, LimitMeasurements((KEY,)), START - DAY_S).gauges
    assert gauge.hours == ((START - DAY_S, 0),)
