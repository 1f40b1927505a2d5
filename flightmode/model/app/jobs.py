"""Scheduled jobs and their runs.  All times here are seconds since 1970 on the database's clock."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

DATABASE: Final = "flightmode_jobs"
"""Holds the runs.  It belongs to the superuser, so no migration or dump of a user meets it."""
JOBS_DUTY: Final = "jobs"
KEPT_RUNS: Final = 20
"""How many runs of each job are kept."""
OUTPUT_BYTES: Final = 16384
"""How much of a run's output is kept."""

LEASE_S: Final = 300.0
"""A command is stopped when the database has not confirmed its claim for this long."""
GRACE_S: Final = 30.0
"""The time between SIGTERM and SIGKILL."""
SILENT_S: Final = LEASE_S + GRACE_S + 30.0
"""After this long without a renewal, a command has ended even on a machine that nobody reaches.
The margin covers a difference between the clocks of the old and the new primary."""


@dataclass(frozen=True, slots=True)
class ScheduledJob:
    """One table [jobs.NAME]."""

    name: str
    schedule: str
    command: str
    time_zone: str = "UTC"
    timeout_s: float = 3600.0
    late_s: float = 3600.0
    repeat_if_cut_off: bool = False

    @property
    def timetable(self) -> str:
        """All that decides its due times.  Runners and the steward must agree on it."""
        return " ".join((*self.schedule.upper().split(), self.time_zone))


@dataclass(frozen=True, slots=True)
class JobRunnerSettings:
    """What `provision` ships to a machine's runner."""

    machine: str
    jobs: tuple[ScheduledJob, ...]
    release: str
    """The directory in which commands run.  A machine without it claims nothing."""
    script: str
    """The script `run RELEASE_DIRECTORY COMMAND`."""
    socket: str = ""
    """Where systemd starts a supervisor for each connection.  Empty: the runner starts them."""
    watched: tuple[str, ...] = ()
    """The runner exits when one of these files is replaced, and systemd starts a new one."""


class JobRunState(StrEnum):
    """What has become of a run."""

    RUNNING = "running"
    SUCCEEDED = "succeeded"
    FAILED = "failed"
    TIMED_OUT = "timed_out"
    CUT_OFF = "cut_off"
    MISSED = "missed"
    """Also stands for the due times that follow it, up to the next run."""


@dataclass(frozen=True, slots=True)
class JobRun:
    """One attempt at one due time."""

    due_wall_s: int
    attempt: int
    state: JobRunState
    machine: str
    began_wall_s: float
    seen_wall_s: float
    """The last renewal of its claim, or its end."""
    exit_status: int | None = None
    """Negative: the number of the signal that ended it."""


@dataclass(frozen=True, slots=True)
class JobHistory:
    """What the database knows of one job."""

    timetable: str
    since_wall_s: float
    """When the job got this timetable.  Nothing is due before."""
    drained: tuple[str, ...] = ()
    """The machines that must not start it."""
    runs: tuple[JobRun, ...] = ()
    """The oldest first."""


@dataclass(frozen=True, slots=True)
class JobsSnapshot:
    """One consistent reading of all jobs."""

    wall_s: float
    jobs: dict[str, JobHistory]


@dataclass(frozen=True, slots=True)
class DueJobRun:
    """A run that may be claimed now."""

    job: str
    due_wall_s: int
    attempt: int
    claim_by_wall_s: float
    start_by_wall_s: float
    """A claim that is confirmed only after this time counts as missed."""


@dataclass(frozen=True, slots=True)
class JobStatus:
    """One job in the steward's report."""

    name: str
    schedule: str
    time_zone: str
    next_wall_s: int
    last: JobRun | None = None
    trouble: JobRun | None = None
    """The run that somebody must look at."""
    is_held: bool = False
    """Whether it skips due times, because the database's clock was ahead."""


@dataclass(frozen=True, slots=True)
class JobsReport:
    """The report of the duty `jobs`.  It is in etcd, so it has no output."""

    node: str
    wall_s: float
    """The last reading of the database that worked; 0 if there was none."""
    jobs: tuple[JobStatus, ...] = ()
    problem: str = ""
    """Why the latest reading failed."""


@dataclass(frozen=True, slots=True)
class JobsAnswer:
    """The answer of GET /jobs."""

    wall_s: float
    """This node's time."""
    report: JobsReport | None
    """Each job's last run and next due time; null without jobs. Ask its `node` for the runs."""


@dataclass(frozen=True, slots=True)
class JobRunWithOutput:
    """A run with its output.  Bytes that are not UTF-8 appear as \\xNN."""

    run: JobRun
    output: str = ""


@dataclass(frozen=True, slots=True)
class CachedJobRuns:
    """The leader's copy of one job's runs: the answer of GET /jobs/{job}."""

    runs: tuple[JobRunWithOutput, ...] = ()
    """The runs, the newest first."""


def runs_file_name(job: str) -> str:
    """Return the name of that copy in the steward's directory."""
    return f"job-{job}.json"
