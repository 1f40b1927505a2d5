"""What runners and supervisors need from outside.  The simulator has a second implementation."""

from typing import Protocol

from flightmode.model.jobs import Look, Run, Start, State


class Claims(Protocol):
    """The table of runs.  Each call may raise PostgresError, and then its outcome is unknown."""

    async def look(self) -> Look:
        """Read all jobs and their runs."""

    async def claim(self, start: Start, token: str, machine: str) -> None:
        """Claim a run, unless it is too late, or has a claim, or another run is going on."""

    async def renew(self, token: str, output: bytes) -> bool:
        """Return whether this token holds a claim that survives a failover."""

    async def finish(self, token: str, state: State, status: int | None, output: bytes) -> None:
        """Record the end of a run."""

    async def cut_off(self, job: str, run: Run) -> None:
        """Record that a run was cut off, unless it was renewed since it was read."""


class Command(Protocol):
    """A job's running command."""

    async def wait(self) -> int:
        """Return its exit status, once it has ended with all that it has started."""

    def signal(self, number: int) -> None:
        """Send a signal to it, and to all that it has started."""

    def output(self) -> bytes:
        """Return what is kept of its output so far."""
