"""Due times, also when the clocks change."""

from datetime import datetime

import pytest

from flightmode.cron_schedule import format_local_time, next_due_time
from flightmode.model.app.jobs import ScheduledJob

SKIPS, DOUBLES = "2027-03-28T01:20+01:00", "2027-10-31T01:50+02:00"


@pytest.mark.parametrize(
    ("schedule", "after", "expected"),
    [
        ("30 2 * * *", SKIPS, ["03-28 03:00 CEST", "03-29 02:30 CEST"]),
        ("15,45 2 * * *", SKIPS, ["03-28 03:00 CEST", "03-29 02:15 CEST"]),
        ("30 * * * *", SKIPS, ["03-28 01:30 CET", "03-28 03:30 CEST"]),
        ("30 2 * * *", DOUBLES, ["10-31 02:30 CEST", "11-01 02:30 CET"]),
        ("30 2 * * *", "2027-10-31T02:10+01:00", ["11-01 02:30 CET"]),
        ("30 * * * *", DOUBLES, ["10-31 02:30 CEST", "10-31 02:30 CET", "10-31 03:30 CET"]),
        (" @Daily ", DOUBLES, ["11-01 00:00 CET"]),
        ("0 9 * * mon-fri", DOUBLES, ["11-01 09:00 CET"]),
        ("*/30 * * * * *", DOUBLES, ["10-31 01:50:30 CEST", "10-31 01:51 CEST"]),
    ],
)
def test_clock_changes_behave_as_documented(schedule: str, after: str, expected: list[str]) -> None:
    job = ScheduledJob("a", schedule, "true", "Europe/Berlin")
    wall_s = datetime.fromisoformat(after).timestamp()
    for each in expected:
        wall_s = next_due_time(job, wall_s)
        assert format_local_time(wall_s, job.time_zone) == f"2027-{each}"


@pytest.mark.parametrize(
    ("zone", "schedule", "after", "expected"),
    [
        ("America/Santiago", "*/30 1 * * sun", "2027-09-03T12:00Z", "09-05 01:00 -03"),
        ("America/Santiago", "*/30 0 * * sun", "2027-09-03T12:00Z", "09-12 00:00 -03"),
        ("Australia/Lord_Howe", "30 * * * *", "2027-10-03T01:30+10:30", "10-03 02:30 +11"),
    ],
)
def test_clocks_may_change_at_midnight_or_by_half_an_hour(zone: str, schedule: str, after: str, expected: str) -> None:
    due_s = next_due_time(ScheduledJob("a", schedule, "true", zone), datetime.fromisoformat(after).timestamp())
    assert format_local_time(due_s, zone) == f"2027-{expected}"
