"""Reads the schedule of drills from flightmode.toml, for the steward and the API."""

from typing import TYPE_CHECKING

from flightmode.config import Config
from flightmode.model.drills.drill import DrillKind

if TYPE_CHECKING:
    from flightmode.parts.drills.rules.schedule import DrillSchedule


def read_drill_schedule(config: Config) -> DrillSchedule | None:
    """Return [drills], or None if it has no schedule."""
    drills = config.drills
    if drills.schedule is None:
        return None
    # Imported here, because a cluster without a schedule does not need the cron library.
    from flightmode.parts.drills.rules.schedule import DrillSchedule

    kinds = tuple(map(DrillKind, drills.kinds))
    return DrillSchedule(drills.schedule, drills.time_zone, kinds, drills.quiet_s)
