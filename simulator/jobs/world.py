"""Two machines with runners, and a steward, around one job."""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from itertools import combinations, count
from random import Random
from typing import Final

from flightmode.errors import PostgresError
from flightmode.model.app.jobs import DueJobRun, JobRun, JobRunnerSettings, ScheduledJob
from flightmode.parts.jobs.runner.runner import ScheduledJobRunner
from flightmode.parts.jobs.runner.single_run_supervisor import JobSupervisor
from flightmode.parts.jobs.steward.job_upkeep_duty import update_jobs_database
from simulator.jobs.database import Cluster, Link
from simulator.loop import VirtualLoop

DUE_WALL_S: Final = 1_800_000_000
"""A full hour.  It comes `DUE_S` after the start."""
DUE_S: Final = 5.0


@dataclass
class Execution:
    """A command that was really started.  The checks trust these, and not the table."""

    machine: str
    start: DueJobRun
    began_s: float
    obeys: bool
    status: asyncio.Future[int]
    ended_s: float = float("inf")

    def end(self, status: int) -> None:
        if not self.status.done():
            self.ended_s = asyncio.get_running_loop().time()
            self.status.set_result(status)

    async def wait(self) -> int:
        return await asyncio.shield(self.status)

    def signal(self, number: int) -> None:
        if self.obeys or number == signal.SIGKILL:
            self.end(-number)

    def output(self) -> bytes:
        return b""


class Machine:
    """One machine of the application."""

    def __init__(self, world: World, name: str) -> None:
        self._world, self.name, self.link = world, name, Link(world.cluster)
        self.has_release = True
        self.supervisors: dict[asyncio.Task[None], JobSupervisor] = {}
        self._tokens = count()
        self._runner = self._new_runner()

    def _new_runner(self) -> asyncio.Task[None]:
        settings = JobRunnerSettings(self.name, (self._world.job,), "", "")
        runner = ScheduledJobRunner(settings, self.link, self._supervise, lambda: self.has_release)
        return self._world.spawn(runner.run)

    def restart_runner(self) -> None:
        """Restart only the runner, as `provision` does, or start it after a boot."""
        self._runner.cancel()
        self._runner = self._new_runner()

    def power_off(self) -> None:
        """End everything at once."""
        for task in (self._runner, *self.supervisors):
            task.cancel()
        for each in self._world.executions:
            if each.machine == self.name:
                each.end(-signal.SIGKILL)

    async def _supervise(self, job: ScheduledJob) -> None:
        token, now_s = f"{self.name} {next(self._tokens)}", asyncio.get_running_loop().time
        supervisor = JobSupervisor(job, self.name, token, self.link, self._execute, now_s)

        async def process() -> None:
            await asyncio.sleep(self._world.random.uniform(0.05, 0.6))
            with suppress(PostgresError):
                await supervisor.run()

        task = self._world.spawn(process)
        self.supervisors[task] = supervisor
        await asyncio.wait({task})

    async def _execute(self, _: ScheduledJob, start: DueJobRun) -> Execution:
        world, loop = self._world, asyncio.get_running_loop()
        one = Execution(self.name, start, loop.time(), world.obeys, loop.create_future())
        world.executions.append(one)
        loop.call_later(world.takes_s, one.end, world.status)
        return one


class World:
    """Everything of one run.  `takes_s`, `status` and `obeys` describe the next command."""

    def __init__(self, job: ScheduledJob, seed: int) -> None:
        self.job, self.random = job, Random(seed)
        self.cluster = Cluster(job, self.random, DUE_WALL_S - DUE_S)
        self.takes_s, self.status, self.obeys = 2.0, 0, True
        self.executions: list[Execution] = []
        self.tasks: list[asyncio.Task[None]] = []
        self.machines = {name: Machine(self, name) for name in ("one", "two")}
        self.steward = self.spawn(self._steward)

    def spawn(self, work: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Start a process.  Its exception fails the run."""

        async def process() -> None:
            await work()

        self.tasks.append(asyncio.create_task(process()))
        return self.tasks[-1]

    async def _steward(self) -> None:
        link = Link(self.cluster)
        while True:
            with suppress(PostgresError):
                await update_jobs_database(link, (self.job,), self.cluster.history.drained)
            await asyncio.sleep(30)

    @property
    def runs(self) -> tuple[JobRun, ...]:
        """The table on the current primary."""
        return self.cluster.runs(self.cluster.primary)

    def violations(self) -> list[str]:
        """Return the broken promises that hold under every fault."""
        found, recorded = [], {(run.due_wall_s, run.attempt): run.machine for run in self.runs}
        for one, later in combinations(self.executions, 2):
            if later.began_s < one.ended_s:
                found.append("two runs overlap")
            is_repeat = self.job.repeat_if_cut_off and later.start.attempt > one.start.attempt
            if one.start.due_wall_s == later.start.due_wall_s and not is_repeat:
                found.append("a due time ran twice")
        for each in self.executions:
            if recorded.get((each.start.due_wall_s, each.start.attempt)) != each.machine:
                found.append("a run has no row")
        return found


def run(job: ScheduledJob, seed: int, story: Callable[[World], Awaitable[None]]) -> World:
    """Play a story in virtual time, and return the world as it then is."""

    async def play() -> World:
        world = World(job, seed)
        await story(world)
        for task in world.tasks:
            task.cancel()
        for ended in await asyncio.gather(*world.tasks, return_exceptions=True):
            if isinstance(ended, Exception):
                raise ended
        return world

    loop = VirtualLoop()
    try:
        return loop.run_until_complete(play())
    finally:
        loop.close()
