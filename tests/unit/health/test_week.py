"""Tests the weekly summary: on which days the owner could have flown, and why not on the others."""

from flightmode.health.preflight import FlightCheck
from flightmode.health.weekly_preflight_results import WeekReadiness, add_check_results, format_weekly_report

GO = FlightCheck("disk", True, "it lasts")
FULL = FlightCheck("disk", False, "full in 2 days")
AWAY = FlightCheck("cluster", False, "fra is away")


def test_a_day_counts_if_it_was_go_most_of_the_time() -> None:
    week = WeekReadiness()
    for checks in ([GO], [AWAY], [GO]):
        week = add_check_results(week, "2026-12-21", checks)
    for checks in ([FULL], [FULL, AWAY], [GO]):
        week = add_check_results(week, "2026-12-22", checks)
    assert [each.is_flyable for each in week.days] == [True, False]
    assert format_weekly_report(week, "2026-12-23") == (
        "you could have flown on 1 of 2 days",
        "Not on Tuesday, 22 December: disk: full in 2 days; cluster: fra is away.",
    )


def test_today_is_not_over_and_an_eighth_day_is_forgotten() -> None:
    week = WeekReadiness()
    assert format_weekly_report(week, "2026-12-01") is None
    for day in range(1, 15):
        assert len(week.days) <= 8
        week = add_check_results(week, f"2026-12-{day:02}", [AWAY if day == 14 else GO])
    title, text = format_weekly_report(week, "2026-12-14") or ("", "")
    assert (title, text) == ("you could have flown on 7 of 7 days", "Nothing stood in the way.")
