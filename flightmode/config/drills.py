"""[drills] of flightmode.toml: failures that the cluster rehearses by itself."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from pydantic import Field

from flightmode.config.jobs import timetable_problems
from flightmode.config.patterns import ZONE, Line
from flightmode.config.problem import ConfigProblem
from flightmode.config.section import Section, seconds_field
from flightmode.model.drill import ALL, DrillKind

if TYPE_CHECKING:
    from flightmode.config.schema import Config

_KINDS: Final = tuple(each.value for each in ALL if each is not DrillKind.ALERT)
_APART_S: Final = 12 * 3600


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
        description=f"The drills to run, in this order. Choose from {', '.join(_KINDS)}.",
    )
    quiet_s: float = seconds_field(3600.0, 300, 21_600, "How long the quiet hour lasts. No fault begins after it.")


def drill_problems(config: "Config") -> Iterator[ConfigProblem]:
    """Check the schedule, and its kinds."""
    drills = config.drills
    for index, kind in enumerate(drills.kinds):
        if kind == DrillKind.ALERT:
            text = 'found "alert", which would wake people: run `flightmode drill alert` by day'
            yield ConfigProblem("drills.kinds", text)
        elif kind not in _KINDS:
            yield ConfigProblem("drills.kinds", f'found "{kind}", must be one of {", ".join(_KINDS)}')
        elif kind in drills.kinds[:index]:
            yield ConfigProblem("drills.kinds", f'found "{kind}" twice: remove one')
    if drills.schedule is None:
        return
    if not drills.kinds:
        yield ConfigProblem("drills.kinds", "is empty: name a drill, or remove drills.schedule")
    wrong = tuple(timetable_problems("drills", drills.schedule, drills.time_zone))
    yield from wrong
    if not wrong and _is_too_frequent(drills.schedule):
        text = f'found "{drills.schedule}", which is due again within 12 hours. Type one minute '
        yield ConfigProblem("drills.schedule", text + 'and one hour, like "0 4 * * 2"')


def _is_too_frequent(schedule: str) -> bool:
    """Whether it looks like "* 4 * * *", which would pause the writes again and again."""
    # Imported here, because an agent must start quickly.
    from flightmode.config.cron_schedule import next_due_time
    from flightmode.model.jobs import ScheduledJob

    job, times = ScheduledJob("drills", schedule, ""), [946_684_800]
    for _ in range(3):
        times.append(next_due_time(job, times[-1]))
    return min(times[2] - times[1], times[3] - times[2]) < _APART_S
