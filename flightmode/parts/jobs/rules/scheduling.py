"""Decides which run may start, which were missed or cut off, and which is an alert.

A due time is open until `late_s` has passed, or until the next one comes.  So at most one is open,
and an outage is followed by one run at most.  `wall_s` is always the database's time.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Final

from flightmode.cron_schedule import next_due_time
from flightmode.model.app.jobs import (
    KEPT_RUNS,
    SILENT_S,
    DueJobRun,
    JobHistory,
    JobRun,
    JobRunState,
    JobsSnapshot,
    ScheduledJob,
)

ATTEMPTS: Final = 3
"""A job that takes its machine down must not do so for ever."""
SHOWN_S: Final = 600.0
"""A bad run is reported at least this long, so that the next good one can't hide it."""
_SKEW_S: Final = 60.0


def _settled_until_s(history: JobHistory) -> float:
    """Return the time up to which nothing is due any more."""
    return max(history.since_wall_s, history.runs[-1].due_wall_s if history.runs else 0)


def next_start_time(job: ScheduledJob, history: JobHistory, wall_s: float) -> int:
    """Return the next due time that can get a run."""
    return next_due_time(job, max(wall_s, _settled_until_s(history)))


def is_delayed_by_clock(job: ScheduledJob, history: JobHistory, wall_s: float) -> bool:
    """Return whether due times will be skipped, because the database's clock was ahead."""
    return next_due_time(job, wall_s) <= _settled_until_s(history) > wall_s + _SKEW_S


def find_run_to_start(job: ScheduledJob, history: JobHistory, wall_s: float) -> DueJobRun | None:
    """Return the run that is open and has no claim, unless another one is still running."""
    runs = history.runs
    if history.timetable != job.timetable or any(run.state is JobRunState.RUNNING for run in runs):
        return None
    last = runs[-1] if runs else None
    after_s = _settled_until_s(history)
    due_s = next_due_time(job, max(after_s, wall_s - job.late_s))
    if due_s <= wall_s:
        while (following_s := next_due_time(job, due_s)) <= wall_s:
            due_s = following_s
        late_s = due_s + job.late_s
        return DueJobRun(job.name, due_s, 1, min(late_s, following_s), late_s)
    if last is None or last.state is not JobRunState.CUT_OFF or not job.repeat_if_cut_off:
        return None
    late_s = last.seen_wall_s + job.late_s
    by_s = min(late_s, next_due_time(job, after_s))
    if last.attempt >= ATTEMPTS or wall_s >= by_s:
        return None
    return DueJobRun(job.name, last.due_wall_s, last.attempt + 1, by_s, late_s)


def list_expired_runs(history: JobHistory, wall_s: float) -> list[JobRun]:
    """Return the runs whose commands have certainly ended, without a word from their machine."""
    running = (run for run in history.runs if run.state is JobRunState.RUNNING)
    return [run for run in running if wall_s - run.seen_wall_s > SILENT_S]


def list_missed_times(job: ScheduledJob, history: JobHistory, wall_s: float) -> Iterator[int]:
    """Yield the first due time of each series that has closed without a run, and has no row."""
    runs, since_s = history.runs, history.since_wall_s
    known = {run.due_wall_s for run in runs}
    after = {float(run.due_wall_s) for run in runs if run.state is not JobRunState.MISSED}
    # In a full history, the first runs may have been pruned.
    if len(runs) < KEPT_RUNS or min(known) <= since_s:
        after.add(since_s)
    for due_s in sorted({next_due_time(job, each) for each in after if each >= since_s} - known):
        if wall_s >= min(due_s + job.late_s, next_due_time(job, due_s)):
            yield due_s


def list_abandoned_times(job: ScheduledJob, history: JobHistory, wall_s: float) -> Iterator[int]:
    """Yield the due times of the job's old timetable that have no run, and now never get one."""
    if history.timetable not in ("", job.timetable):
        schedule, _, zone = history.timetable.rpartition(" ")
        old = replace(job, schedule=schedule, time_zone=zone, late_s=0.0)
        yield from list_missed_times(old, history, wall_s)


def needs_first_release(jobs: Sequence[ScheduledJob], look: JobsSnapshot) -> bool:
    """Return whether a due time has closed while no job has ever started.

    It is then missed only if the application was deployed.
    """
    if any(run.state is not JobRunState.MISSED for each in look.jobs.values() for run in each.runs):
        return False
    known = ((job, look.jobs[job.name], look.wall_s) for job in jobs if job.name in look.jobs)
    return any([*list_missed_times(*each), *list_abandoned_times(*each)] for each in known)


def find_latest_bad_run(history: JobHistory, wall_s: float) -> JobRun | None:
    """Return the latest bad run, if it is recent or no run has succeeded since."""
    has_succeeded = False
    for run in reversed(history.runs):
        if run.state is JobRunState.SUCCEEDED:
            has_succeeded = True
        elif run.state is not JobRunState.RUNNING and (not has_succeeded or wall_s - run.seen_wall_s < SHOWN_S):
            return run
    return None
