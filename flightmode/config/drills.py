"""[drills] of flightmode.toml: failures that the cluster rehearses by itself."""

from typing import Final

from pydantic import Field

from flightmode.config.section import Section, seconds_field
from flightmode.config.string_patterns import ZONE, Line
from flightmode.model.drills.drill import ALL, DrillKind

SCHEDULED_KINDS: Final = tuple(each.value for each in ALL if each is not DrillKind.ALERT)


class DrillSettings(Section):
    """Drills that the cluster runs by itself, in a quiet hour."""

    schedule: Line | None = Field(
        default=None,
        description='When the quiet hour begins, as in a crontab. "0 4 * * 2" is every Tuesday at '
        "04:00. Without it, drills run only when you ask.",
    )
    time_zone: str = Field(default="UTC", pattern=ZONE, description="The schedule's time zone, like Europe/Berlin.")
    kinds: tuple[Line, ...] = Field(
        default=("primary", "standby", "restore"),
        strict=False,
        description=f"The drills to run, in this order. Choose from {', '.join(SCHEDULED_KINDS)}.",
    )
    quiet_s: float = seconds_field(3600.0, 300, 21_600, "How long the quiet hour lasts. No fault begins after it.")
