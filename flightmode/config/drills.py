"""[drills] of flightmode.toml: failures that the cluster rehearses by itself."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from pydantic import Field

from flightmode.config.jobs import timetable_problems
from flightmode.config.patterns import ZONE, Line
from flightmode.config.problem import Problem
from flightmode.config.section import Section, seconds
from flightmode.model.drill import ALL, Kind

if TYPE_CHECKING:
    from flightmode.config.schema import Config

_KINDS: Final = tuple(each.value for each in ALL if each is not Kind.ALERT)
_APART_S: Final = 12 * 3600


class DrillSettings(Section):
    """Drills that the cluster runs by itself, in a quiet hour."""

    schedule: Line | None = Field(
        default=None,
        description='When the quiet hour begins, as in a crontab. "0 4 * * 2" is every Tuesday at '
        "04:00. Without it, drills run only when you ask.",
    )
    time_zone: str = Field(
        default="UTC", pattern=ZONE, description="The schedule's time zone, like Europe/Berlin."
    )
    kinds: tuple[Line, ...] = Field(
        default=("primary", "standby", "restore"),
        strict=False,
        description=f"The drills to run, in this order. Choose from {', '.join(_KINDS)}.",
    )
    quiet_s: float = seconds(
        3600.0, 300, 21_600, "How long the quiet hour lasts. No fault begins after it."
    )


def drill_problems(config: "Config") -> Iterator[Problem]:
    """Check the schedule, and its kinds."""
    drills = config.drills
    for index, kind in enumerate(drills.kinds):
        if kind == Kind.ALERT:
            text = 'found "alert", which would wake people: run `flightmode drill alert` by day'
            yield Problem("drills.kinds", text)
        elif kind not in _KINDS:
            yield Problem("drills.kinds", f'found "{kind}", must be one of {", ".join(_KINDS)}')
        elif kind in drills.kinds[:index]:
            yield Problem("drills.kinds", f'found "{kind}" twice: remove one')
    if drills.schedule is None:
        return
    if not drills.kinds:
        yield Problem("drills.kinds", "is empty: name a drill, or remove drills.schedule")
    wrong = tuple(timetable_problems("drills", drills.schedule, drills.time_zone))
    yield from wrong
    if not wrong and _is_frequent(drills.schedule):
        text = f'found "{drills.schedule}", which is due again within 12 hours. Type one minute '
        yield Problem("drills.schedule", text + 'and one hour, like "0 4 * * 2"')


def _is_frequent(schedule: str) -> bool:
    """Whether it looks like "* 4 * * *", which would pause the writes again and again."""
    # Imported here, because an agent must start quickly.
    from flightmode.config.schedule import next_due
    from flightmode.model.jobs import Job

    job, times = Job("drills", schedule, ""), [946_684_800]
    for _ in range(3):
        times.append(next_due(job, times[-1]))
    return min(times[2] - times[1], times[3] - times[2]) < _APART_S
