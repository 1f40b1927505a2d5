"""Parsing and printing a point in time as a person writes it."""

from datetime import UTC, datetime
from zoneinfo import ZoneInfo

import pytest

from flightmode.backup.times import moment, told
from flightmode.errors import MomentUnclear

BERLIN = ZoneInfo("Europe/Berlin")
NOW = datetime(2026, 12, 21, 14, 0, tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("2026-12-21 14:03", "2026-12-21 13:03"),
        ("2026-12-21 14:03:07", "2026-12-21 13:03:07"),
        ("2026-07-01 12:00", "2026-07-01 10:00"),
        ("2026-12-21 13:03Z", "2026-12-21 13:03"),
        ("2026-12-21 13:03 +00:00", "2026-12-21 13:03"),
        ("14:03", "2026-12-21 13:03"),
        ("5 minutes ago", "2026-12-21 13:55"),
        ("2 days ago", "2026-12-19 14:00"),
        ("1 hour ago", "2026-12-21 13:00"),
    ],
)
def test_a_time_is_read_in_the_zone_of_who_writes_it(text: str, utc: str) -> None:
    found = datetime.fromtimestamp(moment(text, NOW, BERLIN), UTC).replace(tzinfo=None)
    assert found == datetime.fromisoformat(utc)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("2026-10-25 02:30", "is ambiguous"),
        ("2026-03-29 02:30", "does not exist"),
        ("2026-13-01 10:00", "not a valid time"),
        ("12/11/2026 10:00", "not a valid time"),
        ("yesterday", "not a valid time"),
        ("2026-12-24 10:00", "is in the future"),
        ("", "not a valid time"),
    ],
)
def test_what_is_unclear_is_an_error(text: str, why: str) -> None:
    with pytest.raises(MomentUnclear, match=why):
        moment(text, NOW, BERLIN)


def test_both_readings_of_an_hour_that_came_twice_can_be_written() -> None:
    with pytest.raises(MomentUnclear) as unclear:
        moment("2026-10-25 02:30", NOW, BERLIN)
    first, second = unclear.value.message.split('"')[1::2]
    assert moment(second, NOW, BERLIN) - moment(first, NOW, BERLIN) == 3600


def test_a_moment_is_told_in_full() -> None:
    assert told(NOW, BERLIN) == "Monday 2026-12-21 15:00:00 CET (UTC+0100)"
