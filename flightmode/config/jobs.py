"""[jobs.NAME] of flightmode.toml: commands that run on a schedule, on one machine."""

import re
from collections.abc import Iterator
from difflib import get_close_matches
from functools import cache
from typing import TYPE_CHECKING, Final
from zoneinfo import available_timezones

from pydantic import Field

from flightmode.config.patterns import CALLED, LINE, NAME, ZONE
from flightmode.config.problem import ConfigProblem
from flightmode.config.section import Section, seconds_field
from flightmode.model.jobs import DATABASE

if TYPE_CHECKING:
    from flightmode.config.schema import Config

MOST_JOBS: Final = 100


class JobSettings(Section):
    """A command that runs on a schedule, on one of the application's machines."""

    schedule: str = Field(
        max_length=200,
        pattern=LINE,
        description="When it is due, as in a crontab: minute, hour, day of the month, month, day "
        'of the week. "30 4 * * *" is every day at 04:30.',
    )
    command: str = Field(
        pattern=LINE, description="The shell command. It runs like `app.command`, in the current release."
    )
    time_zone: str = Field(default="UTC", pattern=ZONE, description="The schedule's time zone, like Europe/Berlin.")
    timeout_s: float = seconds_field(3600.0, 1, 604_800, "How long a run may take before it is stopped.")
    late_s: float = seconds_field(
        3600.0, 30, 604_800, "How late a run may start, as after an outage. Later, it is missed."
    )
    repeat_if_cut_off: bool = Field(
        default=False,
        description="Whether it is safe to run the command again after it has done a part of its "
        "work, or all of it. If so, a run whose machine is lost is repeated.",
    )


def job_problems(config: "Config") -> Iterator[ConfigProblem]:
    """Check that each job can run, and has due times."""
    if not config.jobs:
        return
    first = f"jobs.{next(iter(config.jobs))}"
    if not config.app.command:
        yield ConfigProblem(first, "a job runs in your application's release: add [app] with a command")
    if len(config.jobs) > MOST_JOBS:
        yield ConfigProblem(first, f"found {len(config.jobs)} jobs, must be at most {MOST_JOBS}")
    if config.proxy.databases and not {"*", DATABASE} & set(config.proxy.databases):
        text = f"the proxy serves only the listed databases: add [proxy.databases.{DATABASE}]"
        yield ConfigProblem(first, text)
    for name, job in config.jobs.items():
        if re.fullmatch(NAME, name) is None:
            yield ConfigProblem(f"jobs.{name}", f"the name must consist of {CALLED[NAME]}")
        yield from _check_job(f"jobs.{name}", job)


def _check_job(path: str, job: JobSettings) -> Iterator[ConfigProblem]:
    if not job.command.strip():
        text = 'is empty, must be a shell command like "python manage.py send_invoices"'
        yield ConfigProblem(f"{path}.command", text)
    yield from timetable_problems(path, job.schedule, job.time_zone)


def timetable_problems(path: str, schedule: str, time_zone: str) -> Iterator[ConfigProblem]:
    """Check the keys `schedule` and `time_zone` of the table at `path`."""
    # Imported here, because an agent must start quickly, and most clusters have no schedule.
    from flightmode.config.cron_schedule import cron_schedule_problem

    if wrong := cron_schedule_problem(schedule):
        like = '"MINUTE HOUR DAY MONTH WEEKDAY", like "30 4 * * *" for every day at 04:30'
        yield ConfigProblem(f"{path}.schedule", f'found "{schedule}", but {wrong}. Type {like}')
    if time_zone != "UTC" and time_zone not in _time_zone_names():
        like = next(iter(get_close_matches(time_zone.title(), _time_zone_names(), 1)), "Europe/Berlin")
        text = f'found "{time_zone}", must be a time zone like "{like}"'
        yield ConfigProblem(f"{path}.time_zone", text)


@cache
def _time_zone_names() -> frozenset[str]:
    """Return the zones' exact names.  `localtime` would mean another zone on each machine."""
    return frozenset(available_timezones() - {"localtime"})
