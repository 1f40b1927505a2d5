"""Turns the steward's report on the jobs into sentences, for `status` and for alerts."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.config.schedule import local_time
from flightmode.errors import JobCutOff, JobFailed, JobMissed, JobsUnknown
from flightmode.model.duration import duration
from flightmode.model.jobs import JobsReport, JobStatus, Run, State

STALE_S: Final = 180.0
_CODES: Final = {State.CUT_OFF: JobCutOff.code, State.MISSED: JobMissed.code}


@dataclass(frozen=True, slots=True)
class JobFinding:
    """Something that is wrong with a job.  It never quotes output, which may hold secrets."""

    code: str
    job: str
    text: str
    remedy: str


def findings_of(
    report: JobsReport | None, wall_s: float, names: Sequence[str] = ()
) -> list[JobFinding]:
    """Return what is wrong in a cluster that has jobs.  The nodes must know those in `names`."""
    if report is None:
        return [unknown("the leader's steward has not checked them yet")]
    found = [_of_held(each) for each in report.jobs if each.is_held]
    found += [_of_run(x, x.trouble) for x in report.jobs if x.trouble and not x.is_held]
    known = {job.name for job in report.jobs}
    if not report.problem and (new := [name for name in names if name not in known]):
        found.append(unknown(f"the nodes don't know {', '.join(new)}; run flightmode provision"))
    age_s = wall_s - report.wall_s
    if age_s > STALE_S:
        silence = f"the steward of {report.node} last looked {duration(age_s)} ago"
        found.append(unknown(report.problem or silence))
    return found


def unknown(why: str) -> JobFinding:
    """Return the finding for a look that has failed."""
    text = f"It is unknown whether your jobs run: {why}."
    return JobFinding(JobsUnknown.code, "", text, JobsUnknown.hint)


def outcome_of(run: Run) -> str:
    """Return what has become of a run, in words that follow "it"."""
    if run.state is State.FAILED and run.exit_status is not None:
        if run.exit_status < 0:
            return f"was killed by signal {-run.exit_status}"
        return f"failed with exit status {run.exit_status}"
    return {
        State.RUNNING: "is running",
        State.SUCCEEDED: "succeeded",
        State.FAILED: "could not be started",
        State.TIMED_OUT: "was stopped at its time limit",
        State.CUT_OFF: "was cut off",
        State.MISSED: "was missed",
    }[run.state]


def _of_held(job: JobStatus) -> JobFinding:
    due = local_time(job.next_wall_s, job.time_zone)
    text = f"The job {job.name} does not run before {due}: the database's clock has gone back."
    return JobFinding(JobMissed.code, job.name, text, f"flightmode explain {JobMissed.code}")


def _of_run(job: JobStatus, run: Run) -> JobFinding:
    where = "" if run.state is State.MISSED else f" on {run.machine}"
    due = local_time(run.due_wall_s, job.time_zone)
    text = f"The job {job.name}, due {due}, {outcome_of(run)}{where}."
    if job.last is not None and job.last.state is State.SUCCEEDED:
        text += " A later run has succeeded."
    elif run.state is State.MISSED and job.last == run:
        text += " It has not run since."
    elif run.state is State.CUT_OFF:
        text += " It may have done a part of its work."
    code = _CODES.get(run.state, JobFailed.code)
    return JobFinding(code, job.name, text, f"flightmode jobs {job.name}")
