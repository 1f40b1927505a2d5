"""Two machines, their database, their customers, and the migration that a seed has written."""

import asyncio
import math
from dataclasses import dataclass
from random import Random
from typing import Final

from flightmode.config import parse_config
from flightmode.errors import FlightmodeError
from flightmode.model.app.deploy_record import DeployRecord
from flightmode.parts.app.deploy.migration_steps import Migrate
from flightmode.parts.app.migration.events import GuardSettings
from simulator.migrations.conductor import Conductor
from simulator.migrations.database import WRITE_HISTORY, MigrationDatabase, Network, now_s
from simulator.migrations.guard import GuardFiles, SimulatedGuard
from simulator.migrations.machine import MigrationMachine

_TOML: Final = """
[cluster]
name = "main"
[nodes.ams]
host = "10.0.0.1"
[nodes.fra]
host = "10.0.0.2"
[nodes.wit]
kind = "witness"
host = "10.0.0.3"
[entry]
domains = ["shop.example.org"]
certificate = "own"
[app]
command = "serve"
migrate = "migrate"
"""


@dataclass(frozen=True, slots=True)
class Visit:
    """One customer's request that was let through."""

    began_s: float
    admitted_s: float
    release: str
    waited_s: float
    """In a hold and behind a lock."""


class MigrationWorld:
    """Everything of one run."""

    config = parse_config(_TOML, name="it")

    def __init__(self, seed: int) -> None:
        random = self.random = Random(seed)
        self.database = MigrationDatabase(self._note_incompatible_commit)
        self.machines = [
            MigrationMachine(name, self._run_migration, random.choice((1, 2, 2, 3, 4, 40)), random.choice((0, 0, 3)))
            for name in ("ams", "fra")
        ]
        self.pauses = random.random() < 0.1
        self.slow_share = random.choice((0.0, 0.0, 0.1))
        """Of the requests, those that run for seconds before their query."""
        self.migrations = [self._write_migration(number) for number in range(random.randint(1, 3))]
        self.record = DeployRecord(history=("a",), target="b", attempt="b.1")
        self.conductors: list[Conductor] = []
        self.visits: list[Visit] = []
        self.incompatible_s = math.inf
        """When the first incompatible change was committed."""
        self.was_commit_held = True
        self.faults = set[str]()
        self.troubled = set[str]()
        """The machines that have been lost or slow."""
        self.late_s = dict[str, float]()
        """How late a message from or to a machine may be."""

    @property
    def has_changed_schema(self) -> bool:
        """Whether the old release no longer fits it.  A complete migration in a pause counts as such."""
        return self.incompatible_s < math.inf or any(machine.state.incompatible for machine in self.machines)

    def _write_migration(self, number: int) -> list[str]:
        """Most are one transaction.  The others change rows, and commit that before their history row."""
        random = self.random
        kinds = {
            f"ALTER TABLE orders ADD new{number} text": random.choice((0.01, 0.01, 0.01, 1.0, 8.0)),
            f"ALTER TABLE orders DROP old{number}": random.choice((0.01, 0.01, 0.5)),
            f"UPDATE archive SET part = {number}": random.choice((0.1, 0.1, 1.0, 5.0, 25.0)),
        }
        self.database.work_s |= kinds
        if random.random() < 0.2:
            batches = {f"UPDATE archive SET part = {number} WHERE batch = {batch}": 2.0 for batch in range(3)}
            self.database.work_s |= batches
            begin, commit = random.choice((([], []), (["BEGIN"], ["COMMIT"])))
            return [*(statement for batch in batches for statement in (*begin, batch, *commit)), WRITE_HISTORY]
        return ["BEGIN", *random.sample(list(kinds), random.randint(1, 2)), WRITE_HISTORY, "COMMIT"]

    def choose_delay_s(self, machine: MigrationMachine) -> float:
        is_late = machine.name in self.late_s and self.random.random() < 0.2
        return self.random.uniform(0.005, self.late_s[machine.name] if is_late else 0.05)

    async def deploy(self) -> None:
        """Start one conductor after another, until one has finished."""
        load = [asyncio.create_task(work) for work in (self._send_customers(), self._send_reports())]
        await asyncio.sleep(1)
        while True:
            self.conductors.append(Conductor(self))
            (outcome,) = await asyncio.gather(self.conductors[-1].task, return_exceptions=True)
            if outcome is None:
                break
            if not isinstance(outcome, FlightmodeError | asyncio.CancelledError):
                raise outcome
            await asyncio.sleep(self.random.uniform(1, 25))
        for task in load:
            task.cancel()

    async def _run_migration(self, network: Network, files: GuardFiles, step: Migrate) -> str:
        await asyncio.sleep(self.random.uniform(0.1, 1))
        settings = GuardSettings("", 0, self.config.app.lock_timeout_s, "", True, "", "", self.pauses, step.is_repeat)
        return await SimulatedGuard(self.database, network, files, settings).migrate(self.migrations)

    def _note_incompatible_commit(self) -> None:
        if self.incompatible_s == math.inf:
            self.incompatible_s = now_s()
            self.was_commit_held = all(each.state.is_paused and not each.is_open.is_set() for each in self.machines)

    async def _send_customers(self) -> None:
        visits = set[asyncio.Task[None]]()
        while True:
            await asyncio.sleep(self.random.expovariate(4))
            visits.add(asyncio.create_task(self._visit(self.random.choice(self.machines))))

    async def _send_reports(self) -> None:
        while self.random.random() < 0.5:
            await self.database.read_table(self.random.uniform(1, 9), is_vacuum=self.random.random() < 0.2)
            await asyncio.sleep(self.random.uniform(0, 2))

    async def _visit(self, machine: MigrationMachine) -> None:
        began_s = now_s()
        if machine.is_gone or (not machine.is_open.is_set() and machine.periods[-1].kind != "hold"):
            return
        await machine.is_open.wait()
        admitted_s = now_s()
        release = machine.state.current
        machine.running_requests += 1
        if self.random.random() < self.slow_share:
            await asyncio.sleep(self.random.uniform(1, 6))
        queued_s = await self.database.read_table(0.01)
        machine.running_requests -= 1
        self.visits.append(Visit(began_s, admitted_s, release, admitted_s - began_s + queued_s))
