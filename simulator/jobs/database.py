"""The table of runs on a primary with one synchronous standby.

It is harsher than PostgreSQL: a write is visible before the standby has it, and a deposed primary
goes on taking statements.  It never confirms a write that the standby lacks.
"""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from random import Random

from flightmode.errors import ServerRefusedConnection
from flightmode.model.app.jobs import (
    KEPT_RUNS,
    DueJobRun,
    JobHistory,
    JobRun,
    JobRunState,
    JobRunWithOutput,
    JobsSnapshot,
    ScheduledJob,
)

Rows = dict[str, JobRun]
"""The runs of the one job, by token."""


@dataclass
class Server:
    """One primary."""

    rows: Rows
    skew_s: float
    replicated: Rows = field(default_factory=dict)
    written: int = 0
    confirmed: int = 0
    is_deposed: bool = False


class Cluster:
    """The servers, as seen through the proxies."""

    def __init__(self, job: ScheduledJob, random: Random, began_wall_s: float) -> None:
        self.job, self.random, self._began_wall_s = job, random, began_wall_s
        self.history = JobHistory(job.timetable, began_wall_s)
        self.primary = Server({}, 0.0)
        self.reached: Server | None = self.primary
        self.lag_s = random.choice((0.002, 0.1, 0.6))
        self.unknown = self.lost = 0
        """How many writes had an unknown outcome, and how many claims a failover took away."""

    def wall_s(self, server: Server | None = None) -> float:
        """Return the true time, or that server's."""
        skew_s = 0.0 if server is None else server.skew_s
        return self._began_wall_s + asyncio.get_running_loop().time() + skew_s

    def runs(self, server: Server) -> tuple[JobRun, ...]:
        """Return a server's runs, the oldest first."""
        return tuple(sorted(server.rows.values(), key=lambda run: (run.due_wall_s, run.attempt)))

    async def fail_over(self) -> None:
        """Promote the standby.  What it has not received is lost."""
        old, random = self.primary, self.random
        old.is_deposed = True
        self.lost += len(old.rows.keys() - old.replicated.keys())
        self.primary = Server(dict(old.replicated), random.uniform(-2, 2), dict(old.replicated))
        await asyncio.sleep(random.choice((0.0, random.uniform(0, 8))))
        self.reached = None
        await asyncio.sleep(random.uniform(0.1, 12))
        self.reached = self.primary

    async def ask[T](self, statement: Callable[[Server], T]) -> T:
        """Run a statement.  One that changes a row waits for the standby."""
        await asyncio.sleep(self.random.uniform(0.001, 0.05))
        server = self.reached
        if server is None:
            raise ServerRefusedConnection("no primary")
        before = dict(server.rows)
        result = statement(server)
        has_written = server.rows != before
        if has_written:
            server.written += 1
            number, rows = server.written, dict(server.rows)
            await asyncio.sleep(self.random.uniform(0, self.lag_s))
            if not server.is_deposed and number > server.confirmed:
                server.confirmed, server.replicated = number, rows
        await asyncio.sleep(self.random.uniform(0.001, 0.05))
        if (has_written and server.is_deposed) or self.random.random() < 0.02:
            self.unknown += has_written
            raise ServerRefusedConnection("the outcome is unknown", sqlstate="08007")
        return result


class Link:
    """One machine's way to the table.  It follows the SQL of `parts/jobs/postgres/claims.py`."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.is_cut = False

    async def ask[T](self, statement: Callable[[Server], T]) -> T:
        """Run a statement, unless the machine is cut off."""
        if not self.is_cut:
            result = await self.cluster.ask(statement)
            if not self.is_cut:
                return result
        await asyncio.sleep(20)
        raise ServerRefusedConnection("no answer")

    async def read_jobs(self) -> JobsSnapshot:
        def read(server: Server) -> JobsSnapshot:
            history = replace(self.cluster.history, runs=self.cluster.runs(server))
            return JobsSnapshot(self.cluster.wall_s(server), {self.cluster.job.name: history})

        return await self.ask(read)

    def _insert(self, server: Server, token: str, *values: int, machine: str = "") -> None:
        (due_s, attempt), now_s = values, self.cluster.wall_s(server)
        if all((run.due_wall_s, run.attempt) != values for run in server.rows.values()):
            state = JobRunState.RUNNING if machine else JobRunState.MISSED
            server.rows[token] = JobRun(due_s, attempt, state, machine, now_s, now_s)

    def _update(self, server: Server, token: str, state: JobRunState, status: int | None = None) -> None:
        now_s, run = self.cluster.wall_s(server), server.rows[token]
        server.rows[token] = replace(run, state=state, exit_status=status, seen_wall_s=now_s)

    async def claim_run(self, start: DueJobRun, token: str, machine: str) -> None:
        def insert(server: Server) -> None:
            is_free = all(run.state is not JobRunState.RUNNING for run in server.rows.values())
            if is_free and self.cluster.wall_s(server) < start.claim_by_wall_s:
                self._insert(server, token, start.due_wall_s, start.attempt, machine=machine)

        await self.ask(insert)

    async def renew_claim(self, token: str, output: bytes) -> bool:
        def update(server: Server) -> bool:
            is_held = token in server.rows and server.rows[token].state is JobRunState.RUNNING
            if is_held:
                self._update(server, token, JobRunState.RUNNING)
            return is_held

        return await self.ask(update)

    async def finish_run(self, token: str, state: JobRunState, status: int | None, output: bytes) -> None:
        def update(server: Server) -> None:
            if token in server.rows:
                self._update(server, token, state, status)

        await self.ask(update)

    async def mark_interrupted(self, job: str, run: JobRun) -> None:
        def update(server: Server) -> None:
            for token in [token for token, each in server.rows.items() if each == run]:
                self._update(server, token, JobRunState.CUT_OFF)

        await self.ask(update)

    async def record_missed_run(self, job: str, due_wall_s: int) -> None:
        await self.ask(lambda server: self._insert(server, f"missed {due_wall_s}", due_wall_s, 1))

    async def prune_runs(self, job: str) -> None:
        def delete(server: Server) -> None:
            kept = self.cluster.runs(server)[-KEPT_RUNS:]
            server.rows = {token: run for token, run in server.rows.items() if run in kept}

        await self.ask(delete)

    async def register_job(self, job: ScheduledJob, drained: Sequence[str]) -> None:
        self.cluster.history = replace(self.cluster.history, drained=tuple(drained))

    async def retire_job(self, job: str) -> None:
        self.cluster.history = replace(self.cluster.history, timetable="")

    async def list_runs(self, job: str) -> tuple[JobRunWithOutput, ...]:
        return tuple(map(JobRunWithOutput, reversed(await self.ask(self.cluster.runs))))

    async def create_schema(self) -> None:
        """The table is always there."""

    async def close(self) -> None:
        """There is no connection."""
