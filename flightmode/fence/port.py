"""The interface to the fence, which is PostgreSQL's parent and stops it when its permission ends.

A primary that may be replaced must not keep running.  The other nodes wait until a silent leader's
permission is over.  So something must stop PostgreSQL at that instant even if the agent is dead,
hung or cut off, and that can't be the agent itself.

`client.py` talks to the real fence, and the simulator has an in-memory one.  One contract suite
tests both (tests/contract/test_fence.py).

After FenceUnreachable the outcome is unknown, so try again.  After FenceRefused nothing was done,
and `reason` says why.
"""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from flightmode.model.postgres.postgres_state import FenceView, PostgresRole


class PostmasterCommand(Protocol):
    """How to start the postmaster.  The result of `Postgres.configure` fits this protocol."""

    @property
    def argv(self) -> tuple[str, ...]:
        """The program's absolute path, and its arguments."""

    @property
    def environment(self) -> tuple[tuple[str, str], ...]:
        """The complete environment.  Nothing is inherited."""

    @property
    def uid(self) -> int:
        """The user to run as.  The fence accepts only one user, and never root."""

    @property
    def gid(self) -> int:
        """One of that user's groups."""

    @property
    def directory(self) -> Path:
        """The working directory, which is the data directory."""

    @property
    def log(self) -> Path:
        """The file that output is appended to.  That user must be able to write it."""


@dataclass(frozen=True, slots=True)
class FenceStartRequest:
    """A request to start PostgreSQL.

    A primary's permission for `term` MUST be granted BEFORE the start,
    or with it by `deadline_s` (I1).
    """

    command: PostmasterCommand
    role: PostgresRole
    term: int
    deadline_s: float | None
    """The end of a primary's permission.  None: the earlier grant (`extend_deadline`, `lift_deadline`) holds."""
    counted_s: float | None = None
    """As for `Fence.extend_deadline`."""


@dataclass(frozen=True, slots=True)
class PostmasterExited:
    """The postmaster has ended; some of its children may still live."""

    pid: int
    exit_code: int | None
    signal: int | None
    boottime_s: float


@dataclass(frozen=True, slots=True)
class ProcessTreeEmpty:
    """Nothing of Postgres is left."""


@dataclass(frozen=True, slots=True)
class PrimaryFenced:
    """The permission has ended; a primary is being stopped."""

    term: int
    why: str
    """deadline | clock jump | void"""


FenceEvent = PostmasterExited | ProcessTreeEmpty | PrimaryFenced


@dataclass(frozen=True, slots=True)
class FenceReport:
    """Everything that a fence reports, for people.  Decisions need only `view`."""

    view: FenceView
    node: str
    version: str
    fence_pid: int
    fence_started_s: float
    pid: int | None
    """The postmaster's pid."""
    started_s: float | None
    start_ticks: int | None
    """/proc/PID/stat field 22: with the pid, the postmaster's identity."""
    verdict: str
    """none | armed | lifted | expired"""
    ended_by: str | None
    """Why the permission expired: deadline | clock jump | void"""
    mlocked: bool
    oom_protected: bool
    realtime: bool
    cgroup: bool
    port_cut: bool
    watchdog_timeout_s: int | None
    missing: tuple[str, ...]
    """The protections that were requested or recommended, but are not available."""
    last_exit: PostmasterExited | None
    subscribers: int
    """The number of subscribers to its events."""
    heartbeats_to: tuple[str, ...]
    heartbeats_sent: int
    heartbeats_failed: int


class Fence(Protocol):
    """The local fence.  Every call takes at most a second."""

    async def start_postgres(self, request: FenceStartRequest) -> int:
        """Start Postgres and return the postmaster's pid, once its program runs.

        Refused: already_running, remnants (something of an earlier Postgres lives: `kill_postgres`),
        older_term, no_permission, not_stopped, past_deadline, stood_still, wrong_user,
        start_failed, leaving.
        """

    async def extend_deadline(self, term: int, deadline_s: float, counted_s: float | None = None) -> None:
        """Permit a primary to run until `deadline_s`, which may move in either direction.

        `counted_s` is when the renewal or promise that allows this was sent.  None means now.

        Repeatable.  Refused: older_term; not_stopped (the last permission has ended, and its
        processes still live); past_deadline (no permission is in force, and this one is already
        over); stood_still (this machine may have been frozen since `counted_s`: S1).
        """

    async def lift_deadline(self, term: int) -> None:
        """Permission without an end (I6).  Repeatable.  Refused: older_term, not_stopped."""

    async def set_role(self, role: PostgresRole, term: int) -> None:
        """The running standby is about to be promoted.  Repeatable.

        MUST be confirmed BEFORE the promotion: a standby is not stopped at a deadline.
        Refused: older_term, no_permission, not_running, still_primary (no way back but a restart).
        """

    async def stop_postgres(self, mode: str) -> None:
        """Ask the postmaster to end: smart, fast or immediate.  Does not wait.

        Source: Postgres manual, 19.5.  Refused: not_running."""

    async def revoke_permission(self) -> None:
        """End the permission and whatever runs, now: SIGQUIT, after 2 s SIGKILL.  Repeatable."""

    async def kill_postgres(self) -> None:
        """SIGKILL for everything of Postgres, until nothing is left.  Repeatable, does not wait."""

    async def status(self) -> FenceView:
        """Return the state that decisions need."""

    async def report(self) -> FenceReport:
        """Return the fence's full report, for people."""

    async def send_heartbeats(self, to: tuple[str, ...]) -> None:
        """Send the fence's own heartbeats to these numeric addresses ("10.0.0.2:8009") alone.

        Refused: no_key (it was started without one), bad_request (not numeric)."""

    def events(self) -> AsyncIterator[FenceEvent]:
        """Yield the events from now on.  `status` shows what happened before.

        Raises FenceUnreachable when the fence goes away.
        """
