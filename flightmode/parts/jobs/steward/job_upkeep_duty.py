"""The duty `jobs`: keeps the database of the jobs, and reports what needs attention."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, Protocol

from flightmode.errors import PostgresError
from flightmode.model.app.jobs import (
    JOBS_DUTY,
    KEPT_RUNS,
    CachedJobRuns,
    JobHistory,
    JobRun,
    JobRunWithOutput,
    JobsReport,
    JobsSnapshot,
    JobStatus,
    ScheduledJob,
    runs_file_name,
)
from flightmode.model.text.printable import escape_unprintable
from flightmode.parts.jobs.rules import scheduling
from flightmode.parts.jobs.rules.findings import STALE_S
from flightmode.steward.duty import DutyContext
from flightmode.steward.offline_state_file import LocalStateFile
from flightmode.store import codec

EVERY_S: Final = 3.0
_PUBLISH_S: Final = 55.0


class JobsDatabasePort(Protocol):
    """The database of the jobs on the local primary.  `parts/jobs/postgres/claims.py` describes the methods."""

    async def create_schema(self) -> None: ...
    async def read_jobs(self) -> JobsSnapshot: ...
    async def register_job(self, job: ScheduledJob, drained: Sequence[str]) -> None: ...
    async def retire_job(self, job: str) -> None: ...
    async def mark_interrupted(self, job: str, run: JobRun) -> None: ...
    async def record_missed_run(self, job: str, due_wall_s: int) -> None: ...
    async def prune_runs(self, job: str) -> None: ...
    async def list_runs(self, job: str) -> tuple[JobRunWithOutput, ...]: ...
    async def close(self) -> None: ...


HasRelease = Callable[[], Awaitable[bool | None]]
"""Returns whether a machine has a release of the application.  None: nobody can tell now."""


async def _assume_release() -> bool:
    return True


async def update_jobs_database(
    database: JobsDatabasePort,
    jobs: Sequence[ScheduledJob],
    drained: tuple[str, ...],
    has_release: HasRelease = _assume_release,
) -> JobsSnapshot:
    """Bring the database up to date, and return what it then has.  Raises PostgresError."""
    look = await database.read_jobs()
    is_deployed: bool | None = True
    if scheduling.needs_first_release(jobs, look):
        is_deployed = await has_release()
    for name in look.jobs.keys() - {job.name for job in jobs}:
        if look.jobs[name].timetable:
            await database.retire_job(name)
    for job in jobs:
        history = look.jobs.get(job.name)
        for due_s in scheduling.list_abandoned_times(job, history, look.wall_s) if history and is_deployed else ():
            await database.record_missed_run(job.name, due_s)
        if history is None or (history.timetable, history.drained) != (job.timetable, drained):
            await database.register_job(job, drained)
            continue
        for run in scheduling.list_expired_runs(history, look.wall_s):
            await database.mark_interrupted(job.name, run)
        missed = list(scheduling.list_missed_times(job, history, look.wall_s))
        for due_s in missed if is_deployed else ():
            await database.record_missed_run(job.name, due_s)
        if missed and is_deployed is False:
            # Nothing is due before the first release, so the timetable begins again now.
            await database.retire_job(job.name)
            await database.register_job(job, drained)
        if len(history.runs) > KEPT_RUNS:
            await database.prune_runs(job.name)
    return await database.read_jobs()


class JobsDuty:
    """The leader's duty.  It needs no runner, so it also notices that all of them are dead."""

    def __init__(
        self,
        jobs: Sequence[ScheduledJob],
        database: JobsDatabasePort,
        drained: Callable[[], Awaitable[tuple[str, ...]]],
        room: Path,
        has_release: HasRelease = _assume_release,
    ) -> None:
        """`drained` names the drained machines.  `room` gets the runs' output, for the API."""
        self._jobs, self._database, self._drained, self._room = jobs, database, drained, room
        self._has_release = has_release
        self._is_created = False
        self._copied: dict[str, JobHistory] = {}
        self._gap = (0.0, 0.0)
        """The start and the end of the last time without a report, as while etcd was away."""

    async def work(self, context: DutyContext) -> None:
        """Run one round.  Raises StoreError, DutyLost."""
        stored = await context.reports.read_report(JobsReport, JOBS_DUTY)
        try:
            report = await self._build_report(context.me, stored.wall_s if stored else 0.0)
        except PostgresError as failure:
            # A restore may have taken the database away.
            self._is_created = False
            why = escape_unprintable(failure.message.partition("\n")[0][:200])
            report = replace(stored or JobsReport(context.me, 0.0), problem=why)
        finally:
            await self._database.close()
        is_recent = stored is not None and 0 <= report.wall_s - stored.wall_s < _PUBLISH_S
        if stored is None or not is_recent or _strip_timestamps(stored) != _strip_timestamps(report):
            await context.reports.publish(report)

    async def _build_report(self, me: str, reported_s: float) -> JobsReport:
        if not self._is_created:
            await self._database.create_schema()
            self._is_created = True
        look = await update_jobs_database(self._database, self._jobs, await self._drained(), self._has_release)
        if 0 < reported_s < look.wall_s - STALE_S:
            self._gap = (reported_s, look.wall_s)
        # A bad run in the gap still counts as recent, because nobody has been told of it.
        told_s = self._gap[0] if look.wall_s - self._gap[1] < scheduling.SHOWN_S else look.wall_s
        found = []
        for job in self._jobs:
            history = look.jobs[job.name]
            if history != self._copied.get(job.name):
                runs = CachedJobRuns(await self._database.list_runs(job.name))
                LocalStateFile(self._room / runs_file_name(job.name)).write(codec.dump(runs))
                self._copied[job.name] = history
            last = history.runs[-1] if history.runs else None
            next_s = scheduling.next_start_time(job, history, look.wall_s)
            trouble = scheduling.find_latest_bad_run(history, told_s)
            is_held = scheduling.is_delayed_by_clock(job, history, look.wall_s)
            found.append(JobStatus(job.name, job.schedule, job.time_zone, next_s, last, trouble, is_held))
        return JobsReport(me, look.wall_s, tuple(found))


def _strip_timestamps(report: JobsReport) -> object:
    """Return all of a report but the times that move by themselves."""
    jobs = [replace(x, last=x.last and replace(x.last, seen_wall_s=0.0)) for x in report.jobs]
    return report.node, report.problem, jobs
