"""The duty `jobs`: keeps the database of the jobs, and reports what needs attention."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final, Protocol

from flightmode.errors import PostgresError
from flightmode.model.jobs import (
    JOBS_DUTY,
    KEPT_RUNS,
    History,
    Job,
    JobsReport,
    JobStatus,
    KeptRun,
    KeptRuns,
    Look,
    Run,
    runs_file,
)
from flightmode.model.printable import printable
from flightmode.parts.jobs.rules import rule
from flightmode.parts.jobs.rules.findings import STALE_S
from flightmode.steward.duty import DutyContext
from flightmode.steward.state_file import KeptFile
from flightmode.store import codec

EVERY_S: Final = 3.0
_PUBLISH_S: Final = 55.0


class Database(Protocol):
    """The database of the jobs on the local primary.  `claims.py` describes the methods."""

    async def create(self) -> None: ...
    async def look(self) -> Look: ...
    async def register(self, job: Job, drained: Sequence[str]) -> None: ...
    async def retire(self, job: str) -> None: ...
    async def cut_off(self, job: str, run: Run) -> None: ...
    async def miss(self, job: str, due_wall_s: int) -> None: ...
    async def prune(self, job: str) -> None: ...
    async def runs(self, job: str) -> tuple[KeptRun, ...]: ...
    async def close(self) -> None: ...


HasRelease = Callable[[], Awaitable[bool | None]]
"""Returns whether a machine has a release of the application.  None: nobody can tell now."""


async def _assume_release() -> bool:
    return True


async def upkeep(
    database: Database,
    jobs: Sequence[Job],
    drained: tuple[str, ...],
    has_release: HasRelease = _assume_release,
) -> Look:
    """Bring the database up to date, and return what it then has.  Raises PostgresError."""
    look = await database.look()
    is_deployed: bool | None = True
    if rule.needs_first_release(jobs, look):
        is_deployed = await has_release()
    for name in look.jobs.keys() - {job.name for job in jobs}:
        if look.jobs[name].timetable:
            await database.retire(name)
    for job in jobs:
        history = look.jobs.get(job.name)
        for due_s in rule.abandoned(job, history, look.wall_s) if history and is_deployed else ():
            await database.miss(job.name, due_s)
        if history is None or (history.timetable, history.drained) != (job.timetable, drained):
            await database.register(job, drained)
            continue
        for run in rule.silent(history, look.wall_s):
            await database.cut_off(job.name, run)
        missed = list(rule.missed(job, history, look.wall_s))
        for due_s in missed if is_deployed else ():
            await database.miss(job.name, due_s)
        if missed and is_deployed is False:
            # Nothing is due before the first release, so the timetable begins again now.
            await database.retire(job.name)
            await database.register(job, drained)
        if len(history.runs) > KEPT_RUNS:
            await database.prune(job.name)
    return await database.look()


class WatchJobs:
    """The leader's duty.  It needs no runner, so it also notices that all of them are dead."""

    def __init__(
        self,
        jobs: Sequence[Job],
        database: Database,
        drained: Callable[[], Awaitable[tuple[str, ...]]],
        room: Path,
        has_release: HasRelease = _assume_release,
    ) -> None:
        """`drained` names the drained machines.  `room` gets the runs' output, for the API."""
        self._jobs, self._database, self._drained, self._room = jobs, database, drained, room
        self._has_release = has_release
        self._is_created = False
        self._copied: dict[str, History] = {}
        self._gap = (0.0, 0.0)
        """The start and the end of the last time without a report, as while etcd was away."""

    async def work(self, context: DutyContext) -> None:
        """Run one round.  Raises StoreError, DutyLost."""
        stored = await context.reports.report(JobsReport, JOBS_DUTY)
        try:
            report = await self._report(context.me, stored.wall_s if stored else 0.0)
        except PostgresError as failure:
            # A restore may have taken the database away.
            self._is_created = False
            why = printable(failure.message.partition("\n")[0][:200])
            report = replace(stored or JobsReport(context.me, 0.0), problem=why)
        finally:
            await self._database.close()
        is_recent = stored is not None and 0 <= report.wall_s - stored.wall_s < _PUBLISH_S
        if stored is None or not is_recent or _news(stored) != _news(report):
            await context.reports.publish(report)

    async def _report(self, me: str, reported_s: float) -> JobsReport:
        if not self._is_created:
            await self._database.create()
            self._is_created = True
        look = await upkeep(self._database, self._jobs, await self._drained(), self._has_release)
        if 0 < reported_s < look.wall_s - STALE_S:
            self._gap = (reported_s, look.wall_s)
        # A bad run in the gap still counts as recent, because nobody has been told of it.
        told_s = self._gap[0] if look.wall_s - self._gap[1] < rule.SHOWN_S else look.wall_s
        found = []
        for job in self._jobs:
            history = look.jobs[job.name]
            if history != self._copied.get(job.name):
                runs = KeptRuns(await self._database.runs(job.name))
                KeptFile(self._room / runs_file(job.name)).write(codec.dump(runs))
                self._copied[job.name] = history
            last = history.runs[-1] if history.runs else None
            next_s = rule.next_start(job, history, look.wall_s)
            trouble = rule.trouble(history, told_s)
            is_held = rule.is_held(job, history, look.wall_s)
            found.append(
                JobStatus(job.name, job.schedule, job.time_zone, next_s, last, trouble, is_held)
            )
        return JobsReport(me, look.wall_s, tuple(found))


def _news(report: JobsReport) -> object:
    """Return all of a report but the times that move by themselves."""
    jobs = [replace(x, last=x.last and replace(x.last, seen_wall_s=0.0)) for x in report.jobs]
    return report.node, report.problem, jobs
