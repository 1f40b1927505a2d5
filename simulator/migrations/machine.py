"""One application machine: its entry, its workers, and what each step of a deploy does there."""

import asyncio
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace

from flightmode.parts.app.deploy.migration_steps import ChangeHold, GrantHold, Migrate, ReadMigrationEvents, StopTasks
from flightmode.parts.app.deploy.steps import Switch
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.lock_scripts import BUSY
from flightmode.parts.app.machines.state import BEGUN, GUARDED, DeployMachineState
from flightmode.parts.app.workers.steps import PauseWorkers, ResumeWorkers
from flightmode.parts.entry.haproxy import request_hold
from flightmode.remote.port import RemoteCommandResult
from simulator.migrations.database import Network, now_s
from simulator.migrations.guard import GuardFiles

RunMigration = Callable[[Network, GuardFiles, Migrate], Awaitable[str]]


@dataclass(slots=True)
class HeldPeriod:
    """A time in which an entry really let no request through."""

    kind: str
    token: str
    """That of the conductor which has begun it."""
    began_s: float
    switch_s: float = math.inf
    """When the machine began to start the new release."""
    ended_s: float = math.inf


class MigrationMachine:
    """It follows `request_hold.py`, `migration_steps.py` and `switch_release.sh`."""

    def __init__(self, name: str, run_migration: RunMigration, start_s: float, task_s: float) -> None:
        self.name = name
        self.state = DeployMachineState(name, "a", True, frozenset("ab"), has_workers=True)
        self.periods: list[HeldPeriod] = []
        self.is_open = asyncio.Event()
        self.is_open.set()
        self.running_requests = 0
        self.network = Network()
        self.is_cut = False
        self.is_gone = False
        self.has_lost_power = False
        """Whether it stays away, so that the next conductor leaves it out."""
        self.migrated_s = math.inf
        self.switched_s = math.inf
        self.files = defaultdict[str, GuardFiles](GuardFiles)
        self._run_migration = run_migration
        self._start_s = start_s
        self._task_s = task_s
        self._owner = ""
        self._step_lock = asyncio.Lock()
        self._steps = list[asyncio.Task[RemoteCommandResult]]()
        self._held_kind = ""
        """What a renewal renews."""
        self._lease: asyncio.TimerHandle | None = None

    def start_step(self, step: steps.MachineStep, token: str) -> asyncio.Task[RemoteCommandResult]:
        """The step runs on, whatever becomes of its conductor."""
        self._steps.append(asyncio.create_task(self._run_step(step, token)))
        return self._steps[-1]

    def lose_power(self) -> None:
        self.has_lost_power = True
        for step in self._steps:
            step.cancel()
        self._change_hold("end")
        self.state = replace(self.state, is_paused=False)

    async def _run_step(self, step: steps.MachineStep, token: str) -> RemoteCommandResult:
        if isinstance(step, steps.AcquireLock):
            self._owner = token
        if isinstance(step, steps.LockedStep | steps.ConcurrentStep) and token != self._owner:
            return RemoteCommandResult(BUSY, "", "")
        if isinstance(step, steps.LockedStep):
            async with self._step_lock:
                return await self._run_locked_step(step)
        return RemoteCommandResult(0, await self._run_concurrent_step(step), "")

    async def _run_locked_step(self, step: steps.MachineStep) -> RemoteCommandResult:
        match step:
            case Migrate():
                return await self._migrate(step)
            case Switch():
                await self._switch(step)
            case PauseWorkers() | ResumeWorkers():
                self.state = replace(self.state, is_paused=isinstance(step, PauseWorkers))
        return RemoteCommandResult(0, "", "")

    async def _run_concurrent_step(self, step: steps.MachineStep) -> str:
        match step:
            case steps.FindLeftoverStep():
                return "step" if self._step_lock.locked() else ""
            case ReadMigrationEvents():
                files = self.files[step.guard]
                await _wait_until(lambda: len(files.events) > step.offset, 3.0)
                return files.events[step.offset :]
            case GrantHold():
                self.files[step.guard].grant = str(step.number)
            case StopTasks():
                self.state = replace(self.state, is_paused=True)
                await asyncio.sleep(self._task_s)
            case ChangeHold():
                self.state = replace(self.state, is_paused=self.state.is_paused and not step.resumes_workers)
                self._change_hold(step.action)
                await _wait_until(lambda: not self.running_requests, step.wait_s)
                return f"{self.running_requests}\n" if step.wait_s else ""
        return ""

    async def _migrate(self, step: Migrate) -> RemoteCommandResult:
        files = self.files[step.guard]
        self.state = replace(self.state, migrated=step.attempt + BEGUN)
        if failure := await self._run_migration(self.network, files, step):
            if '{"kind": "hold"' in files.events:
                self.state = replace(self.state, migrated=step.attempt + GUARDED)
            return RemoteCommandResult(1, failure, "")
        if step.is_paused or '{"kind": "incompatible"' in files.events:
            self.state = replace(self.state, incompatible=step.attempt)
        self.state = replace(self.state, migrated=step.attempt)
        self.migrated_s = now_s()
        return RemoteCommandResult(0, files.events, "")

    async def _switch(self, step: Switch) -> None:
        self.state = replace(self.state, current=step.release, has_passed=False)
        self.switched_s = min(self.switched_s, now_s())
        if not self.is_open.is_set():
            self.periods[-1].switch_s = now_s()
        await asyncio.sleep(self._start_s)
        if step.ends_hold:
            self._change_hold("end")
        self.state = replace(self.state, has_passed=True, is_paused=self.state.is_paused and step.keeps_paused)

    def _change_hold(self, action: str) -> None:
        self._held_kind = request_hold.choose_kind(self._held_kind, action)
        if self._lease is not None:
            self._lease.cancel()
        if action not in ("renew", "overdue") or not self._held_kind:
            self._open()
        elif not self.is_open.is_set() and self.periods[-1].kind != self._held_kind:
            # The waiting requests stay.
            self.periods[-1].ended_s = now_s()
            self.periods.append(HeldPeriod(self._held_kind, self._owner, now_s()))
        if self._held_kind:
            if self.is_open.is_set():
                self.periods.append(HeldPeriod(self._held_kind, self._owner, now_s()))
                self.is_open.clear()
            self._lease = asyncio.get_running_loop().call_later(request_hold.LEASE_S, self._open)

    def _open(self) -> None:
        if not self.is_open.is_set():
            self.periods[-1].ended_s = now_s()
            self.is_open.set()


async def _wait_until(condition: Callable[[], bool], within_s: float) -> None:
    deadline_s = now_s() + within_s
    while not condition() and now_s() < deadline_s:  # noqa: ASYNC110 - the real scripts poll too
        await asyncio.sleep(0.05)
