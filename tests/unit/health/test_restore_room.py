"""The forecast of the room for a rehearsal."""

import pytest

from flightmode.health.disk_checks import check_restore_room
from flightmode.health.machine_load_history import HourlyPeak, MachineReadings
from flightmode.health.reported_facts import BackupPace, ReportedFacts
from flightmode.model.text.time_units import DAY_S, HOUR_S

GB = 10**9


@pytest.mark.parametrize(
    ("daily_gb", "warns"), [((30, 36, 42, 48), True), ((140, 146, 152, 28), False), ((146, 152, 28, 48), False)]
)
def test_growth_that_was_cleaned_up_is_no_trend(daily_gb: tuple[int, ...], warns: bool) -> None:
    hours, now_s = tuple(HourlyPeak(at * HOUR_S, 1.0, 1, daily_gb[at // 24] * GB) for at in range(96)), 4 * DAY_S
    facts = ReportedFacts(
        wall_s=now_s,
        databases=["ams"],
        machines=["ams"],
        pace=BackupPace(),
        backups={"backups": [{"ended_wall_s": now_s, "database_bytes": 22 * GB}]},
        readings={"ams": MachineReadings("ams", now_s, 2, 1, 160 * GB, hours=hours)},
    )
    assert bool([*check_restore_room(facts)]) == warns
