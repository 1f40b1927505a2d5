"""Runs the shipped rollout over links that may be slow or cut, in a process that may be killed."""

import asyncio
import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, cast

from flightmode.errors import HostUnreachable
from flightmode.parts.app.deploy.drains import DeployTraffic
from flightmode.parts.app.deploy.rollout import DeployRollout
from flightmode.parts.app.deploy.rules.next_step import DeployInputs, DeployProgress
from flightmode.parts.app.machines import steps
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import run_on_each
from flightmode.remote.port import RemoteCommandResult
from simulator.migrations.database import now_s
from simulator.migrations.machine import MigrationMachine

if TYPE_CHECKING:
    from simulator.migrations.world import MigrationWorld

_UNREACHABLE_S: Final = 60.0
"""The longest time after which a link gives up."""


class Conductor:
    """One try of the deploy of release b."""

    def __init__(self, world: MigrationWorld) -> None:
        self.is_dead = False
        self.ended_s = math.inf
        self.left_held: list[str] = []
        """The machines that it could reach at its end, and that still held requests for it."""
        self._world = world
        links = {machine.name: _Link(world, self, machine) for machine in world.machines if not machine.is_gone}
        self._machines = _Machines(world, links)
        self.token = self._machines.token
        self._is_continued = bool(world.conductors)
        self.task = asyncio.create_task(self._deploy())

    def kill(self) -> None:
        self.is_dead = True
        self.ended_s = min(self.ended_s, now_s())
        self.task.cancel()

    async def _deploy(self) -> None:
        progress = DeployProgress(has_copied_static_files=True)
        rollout = _Rollout(
            self._machines, cast(DeployTraffic, _Traffic()), progress=progress, _is_continued=self._is_continued
        )
        left_out = tuple(machine.name for machine in self._world.machines if machine.name not in self._machines.links)
        try:
            async with self._machines.hold_lock("the cluster"):
                await rollout.roll_out("b", DeployInputs(migrates=True, left_out=left_out, pauses=self._world.pauses))
        finally:
            self.ended_s = min(self.ended_s, now_s())
            for machine in self._world.machines:
                is_held = not machine.is_open.is_set() and machine.periods[-1].token == self.token
                # After the loss of a machine, the next conductor takes over a hold that a commit may need.
                is_handed_over = self._machines.lost and (
                    self._world.has_changed_schema or self._world.record.held_attempt
                )
                if is_held and not (self.is_dead or is_handed_over) and machine.name not in self._world.troubled:
                    self.left_held.append(machine.name)


@dataclass(frozen=True, slots=True)
class _Link:
    world: MigrationWorld
    conductor: Conductor
    machine: MigrationMachine

    async def perform(self, step: steps.MachineStep, token: str, stdin: bytes | None = None) -> RemoteCommandResult:
        if not self.conductor.is_dead:
            # What was sent arrives, even if its sender no longer waits.
            if result := await asyncio.shield(asyncio.create_task(self._deliver(step, token))):
                return result
            await asyncio.sleep(self.world.random.uniform(0, self.world.random.choice((1, _UNREACHABLE_S))))
        raise HostUnreachable(f"{self.machine.name}: no answer")

    async def close(self) -> None:
        """There is no connection."""

    async def _deliver(self, step: steps.MachineStep, token: str) -> RemoteCommandResult | None:
        await asyncio.sleep(self.world.choose_delay_s(self.machine))
        if self.machine.is_cut:
            return None
        running = self.machine.start_step(step, token)
        await asyncio.wait([running])
        await asyncio.sleep(self.world.choose_delay_s(self.machine))
        return self._receive(running)

    def _receive(self, running: asyncio.Task[RemoteCommandResult]) -> RemoteCommandResult | None:
        return None if self.machine.is_cut or running.cancelled() else running.result()


class _Machines(DeployMachines):
    def __init__(self, world: MigrationWorld, links: Mapping[str, _Link]) -> None:
        super().__init__(world.config, links, lambda _: None, keys=("key",), known=world.record)
        self._world = world

    async def read_state(self) -> None:
        await run_on_each(self.links, lambda name: self.run_step(name, steps.Inspect()))
        self.seen = {machine.name: machine.state for machine in self._world.machines if machine.name in self.links}

    async def publish_record(self) -> None:
        self._world.record = self.record


class _Rollout(DeployRollout):
    async def _begin(self, release: str, *, is_rollback: bool, is_catch_up: bool) -> None:
        """The release is built, and the record names it."""

    async def _end(self, release: str) -> None:
        """The checks look at the machines, and not at the record."""


class _Traffic:
    async def drain_machine(self, name: str, **_: bool) -> None:
        """A drain makes nobody wait."""

    async def undrain_machine(self, name: str, **_: bool) -> None:
        """Nor does its end."""

    async def drain_skipped_machine(self, name: str) -> None:
        """A machine that is left out gets no customers here."""
