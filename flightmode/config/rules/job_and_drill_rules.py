"""Checks the tables of flightmode.toml that have a schedule: [jobs.NAME] and [drills]."""

import re
from collections.abc import Iterator
from difflib import get_close_matches
from functools import cache
from typing import Final
from zoneinfo import available_timezones

from flightmode.config.drills import SCHEDULED_KINDS
from flightmode.config.jobs import JobSettings
from flightmode.config.problem import ConfigProblem
from flightmode.config.schema import Config
from flightmode.config.string_patterns import CALLED, NAME
from flightmode.model.app.jobs import DATABASE, ScheduledJob
from flightmode.model.drills.drill import DrillKind

MOST_JOBS: Final = 100
_APART_S: Final = 12 * 3600


def job_problems(config: Config) -> Iterator[ConfigProblem]:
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
    yield from _check_schedule(path, job.schedule, job.time_zone)


def _check_schedule(path: str, schedule: str, time_zone: str) -> Iterator[ConfigProblem]:
    """Check the keys `schedule` and `time_zone` of the table at `path`."""
    # Imported here, because an agent must start quickly, and most clusters have no schedule.
    from flightmode.cron_schedule import cron_schedule_problem

    if wrong := cron_schedule_problem(schedule):
        like = '"MINUTE HOUR DAY MONTH WEEKDAY", like "30 4 * * *" for every day at 04:30'
        yield ConfigProblem(f"{path}.schedule", f'found "{schedule}", but {wrong}. Type {like}')
    if time_zone != "UTC" and time_zone not in list_time_zones():
        like = next(iter(get_close_matches(time_zone.title(), list_time_zones(), 1)), "Europe/Berlin")
        text = f'found "{time_zone}", must be a time zone like "{like}"'
        yield ConfigProblem(f"{path}.time_zone", text)


@cache
def list_time_zones() -> frozenset[str]:
    """Return the zones' exact names.  `localtime` would mean another zone on each machine."""
    return frozenset(available_timezones() - {"localtime"})


def drill_problems(config: Config) -> Iterator[ConfigProblem]:
    """Check the schedule, and its kinds."""
    drills = config.drills
    for index, kind in enumerate(drills.kinds):
        if kind == DrillKind.ALERT:
            text = 'found "alert", which would wake people: run `flightmode drill alert` by day'
            yield ConfigProblem("drills.kinds", text)
        elif kind not in SCHEDULED_KINDS:
            yield ConfigProblem("drills.kinds", f'found "{kind}", must be one of {", ".join(SCHEDULED_KINDS)}')
        elif kind in drills.kinds[:index]:
            yield ConfigProblem("drills.kinds", f'found "{kind}" twice: remove one')
    if drills.schedule is None:
        return
    if not drills.kinds:
        yield ConfigProblem("drills.kinds", "is empty: name a drill, or remove drills.schedule")
    wrong = tuple(_check_schedule("drills", drills.schedule, drills.time_zone))
    yield from wrong
    if not wrong and _is_too_frequent(drills.schedule):
        text = f'found "{drills.schedule}", which is due again within 12 hours. Type one minute '
        yield ConfigProblem("drills.schedule", text + 'and one hour, like "0 4 * * 2"')


def _is_too_frequent(schedule: str) -> bool:
    """Whether it looks like "* 4 * * *", which would pause the writes again and again."""
    # Imported here, because an agent must start quickly.
    from flightmode.cron_schedule import next_due_time

    job, times = ScheduledJob("drills", schedule, ""), [946_684_800]
    for _ in range(3):
        times.append(next_due_time(job, times[-1]))
    return min(times[2] - times[1], times[3] - times[2]) < _APART_S
