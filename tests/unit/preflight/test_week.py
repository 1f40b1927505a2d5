"""Tests the weekly summary: on which days the owner could have flown, and why not on the others."""

from flightmode.preflight.flight import Check
from flightmode.preflight.week import Week, told, with_look

GO = Check("disk", True, "it lasts")
FULL = Check("disk", False, "full in 2 days")
AWAY = Check("cluster", False, "fra is away")


def test_a_day_counts_if_it_was_go_most_of_the_time() -> None:
    week = Week()
    for checks in ([GO], [AWAY], [GO]):
        week = with_look(week, "2026-12-21", checks)
    for checks in ([FULL], [FULL, AWAY], [GO]):
        week = with_look(week, "2026-12-22", checks)
    assert [each.flyable for each in week.days] == [True, False]
    assert told(week, "2026-12-23") == (
        "you could have flown on 1 of 2 days",
        "Not on Tuesday, 22 December: disk: full in 2 days; cluster: fra is away.",
    )


def test_today_is_not_over_and_an_eighth_day_is_forgotten() -> None:
    week = Week()
    assert told(week, "2026-12-01") is None
    for day in range(1, 15):
        assert len(week.days) <= 8
        week = with_look(week, f"2026-12-{day:02}", [AWAY if day == 14 else GO])
    title, text = told(week, "2026-12-14") or ("", "")
    assert (title, text) == ("you could have flown on 7 of 7 days", "Nothing stood in the way.")
