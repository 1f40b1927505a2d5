"""Computes due times from a cron expression.  Clock changes are treated as by Debian's cron."""

from datetime import datetime, timedelta
from typing import Final
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from flightmode.model.app.jobs import ScheduledJob

_NAMED: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_SECONDS: Final = tuple(f"*/{seconds} * * * * *" for seconds in (10, 15, 20, 30))
"""The only expressions with seconds.  Others would run twice in a doubled hour."""


def _normalize_cron(schedule: str) -> str:
    tidy = " ".join(schedule.split())
    return _NAMED.get(tidy.lower(), tidy)


def cron_schedule_problem(schedule: str) -> str:
    """Return what is wrong with a schedule, or nothing."""
    expression = _normalize_cron(schedule)
    if len(expression.split()) != 5 and expression not in _SECONDS:
        return "it does not have five fields"
    try:
        next(CronSim(expression, datetime(2000, 1, 1, tzinfo=ZoneInfo("UTC"))))
    except CronSimError as wrong:
        return f"its {str(wrong).removeprefix('Bad ')} is not valid"
    except StopIteration, ValueError, TypeError, AssertionError:
        # cronsim's parser trips over a few mixtures, like `1L/2`.
        return "it is never due"
    return ""


def next_due_time(job: ScheduledJob, after_wall_s: float) -> int:
    """Return the first due time after this one."""
    after = datetime.fromtimestamp(int(after_wall_s), ZoneInfo(job.time_zone))
    expression = _normalize_cron(job.schedule)
    if any(field.startswith("*") for field in expression.split()[-5:-3]):
        return min(_next_local_match(expression, after, fold) for fold in (0, 1))
    times = (int(each.timestamp()) for each in CronSim(expression, after))
    # In the second of two equal hours, cronsim first returns times of the first.
    return next(each for each in times if each > after_wall_s)


def _next_local_match(expression: str, after: datetime, fold: int) -> int:
    """Return when the clocks next show a matching time.  `fold` chooses among two equal hours.

    cronsim gets no zone here: it loses runs if the clocks change at midnight, or by half an hour.
    """
    start = after.replace(tzinfo=None)
    if fold:
        start -= timedelta(seconds=after.replace(fold=1).timestamp() - after.timestamp())
    times = (each.replace(tzinfo=after.tzinfo, fold=fold) for each in CronSim(expression, start))
    shown = (e for e in times if datetime.fromtimestamp(e.timestamp(), e.tzinfo) == e)
    return next(int(each.timestamp()) for each in shown if each.timestamp() > after.timestamp())


def format_local_time(wall_s: float, time_zone: str) -> str:
    """Return a time as people in that zone read it.  Seconds appear only if there are some."""
    moment = datetime.fromtimestamp(int(wall_s), ZoneInfo(time_zone))
    return moment.strftime("%Y-%m-%d %H:%M:%S %Z" if moment.second else "%Y-%m-%d %H:%M %Z")
