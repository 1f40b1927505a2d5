"""What runners and supervisors need from outside.  The simulator has a second implementation."""

from typing import Protocol

from flightmode.model.app.jobs import DueJobRun, JobRun, JobRunState, JobsSnapshot


class JobClaims(Protocol):
    """The table of runs.  Each call may raise PostgresError, and then its outcome is unknown."""

    async def read_jobs(self) -> JobsSnapshot:
        """Read all jobs and their runs."""

    async def claim_run(self, start: DueJobRun, token: str, machine: str) -> None:
        """Claim a run, unless it is too late, or has a claim, or another run is going on."""

    async def renew_claim(self, token: str, output: bytes) -> bool:
        """Return whether this token holds a claim that survives a failover."""

    async def finish_run(self, token: str, state: JobRunState, status: int | None, output: bytes) -> None:
        """Record the end of a run."""

    async def mark_interrupted(self, job: str, run: JobRun) -> None:
        """Record that a run was cut off, unless it was renewed since it was read."""


class JobCommand(Protocol):
    """A job's running command."""

    async def wait(self) -> int:
        """Return its exit status, once it has ended with all that it has started."""

    def signal(self, number: int) -> None:
        """Send a signal to it, and to all that it has started."""

    def output(self) -> bytes:
        """Return what is kept of its output so far."""
