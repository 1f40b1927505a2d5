"""[drills] of flightmode.toml."""

from types import SimpleNamespace
from typing import Any, cast

import pytest

from flightmode.config import Config
from flightmode.config.drills import DrillSettings
from flightmode.config.rules.job_and_drill_rules import drill_problems
from flightmode.model.drills.drill import DrillKind
from flightmode.parts.drills.read_schedule import read_drill_schedule
from flightmode.parts.drills.rules.schedule import DrillSchedule


def config(**keys: Any) -> Config:
    return cast(Config, SimpleNamespace(drills=DrillSettings(**keys)))


@pytest.mark.parametrize(
    ("keys", "words"),
    [
        ({"kinds": ["alert"]}, "wake people"),
        ({"kinds": ["disaster"]}, "must be one of primary"),
        ({"kinds": ["host", "host"]}, "twice"),
        ({"schedule": "0 4 * * 2", "kinds": []}, "is empty"),
        ({"schedule": "at four"}, "five fields"),
        ({"schedule": "* 4 * * *"}, "within 12 hours"),
        ({"schedule": "@weekly", "time_zone": "Europe/Berln"}, "Europe/Berlin"),
    ],
)
def test_a_mistake_is_explained(keys: dict[str, Any], words: str) -> None:
    (problem,) = drill_problems(config(**keys))
    assert words in str(problem)


def test_only_a_schedule_runs_drills() -> None:
    daily = config(schedule="@daily", kinds=["host"], time_zone="Asia/Tokyo", quiet_s=600.0)
    assert (list(drill_problems(daily)), read_drill_schedule(config())) == ([], None)
    assert read_drill_schedule(daily) == DrillSchedule("@daily", "Asia/Tokyo", (DrillKind.HOST,), 600)
