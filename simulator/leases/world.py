"""Three machines that compete for one worker, and the database that holds its lease."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from random import Random

from flightmode.errors import PostgresError, ServerRefusedConnection
from flightmode.model.app.worker_lease import GONE_S, ROUND_S, LeaseMemory, LeaseRow
from flightmode.parts.app.workers.lease_keeper import LeaseKeeper

_TICK_S = 2.0
"""How often the script in the worker's unit reads the deadline."""


class LeaseDatabase:
    """The row, with all its earlier values.  It follows `parts/app/workers/lease_table.py`."""

    def __init__(self) -> None:
        self.rows = [LeaseRow("0")]
        self.is_up = True

    def replace_server(self, lost_writes: int = 0) -> None:
        """Fail over.  A forced failover or a restore loses the newest writes."""
        row = self.rows[max(0, len(self.rows) - 1 - lost_writes)]
        self.rows.append(replace(row, server=str(int(self.rows[-1].server) + 1)))

    def claim_row(self, seen: LeaseRow, token: str, machine: str) -> None:
        if self.rows[-1] == seen:
            self.rows.append(LeaseRow(seen.server, token, machine))

    def renew_row(self, token: str) -> bool:
        row = self.rows[-1]
        if row.token == token:
            self.rows.append(replace(row, renewals=row.renewals + 1))
        return row.token == token


@dataclass
class WorkerRun:
    """A time in which a worker really ran.  The checks trust these, and not the row."""

    machine: str
    began_s: float
    ended_s: float = float("inf")


class LeaseMachine:
    """One machine: its proxy, its way to the database, its file, and the worker's unit."""

    def __init__(self, world: LeaseWorld, name: str) -> None:
        self._world, self.name, self._random = world, name, world.random
        self._speed = self._random.uniform(0.99, 1.01)
        self.is_cut, self.can_run, self.has_disk = False, True, True
        self.stall_s = 0.0
        """The proxy's next statement waits so long, before it is sent or after its answer."""
        self._memory: LeaseMemory | None = None
        self._run: WorkerRun | None = None
        self.proxy = asyncio.create_task(self._run_proxy())
        self.unit = asyncio.create_task(self._run_unit())

    def read_clock_s(self) -> float:
        return asyncio.get_running_loop().time() * self._speed

    def restart_proxy(self) -> None:
        self.proxy.cancel()
        self.proxy = asyncio.create_task(self._run_proxy())

    def power_off(self) -> None:
        self.proxy.cancel()
        self.unit.cancel()
        self._end_run()
        self._memory = None

    def boot(self) -> None:
        self.power_off()
        self.restart_proxy()
        self.unit = asyncio.create_task(self._run_unit())

    async def _run_proxy(self) -> None:
        make_token = self._world.make_token
        keeper = LeaseKeeper("beat", self.name, self, self, self.read_clock_s, make_token)
        while True:
            with suppress(PostgresError, OSError):
                await keeper.run_round(can_run=self.can_run)
            await asyncio.sleep(ROUND_S * self._random.uniform(1, 1.1))

    async def _run_unit(self) -> None:
        """Without a permission the worker ends at once, or as late as systemd allows."""
        while True:
            await asyncio.sleep(_TICK_S)
            ends_s = self._memory.permission_ends_s if self._memory else 0.0
            if self.can_run and self.read_clock_s() < ends_s:
                if self._run is None:
                    self._run = WorkerRun(self.name, asyncio.get_running_loop().time())
                    self._world.runs.append(self._run)
            elif self._run is not None:
                await asyncio.sleep(self._random.choice((0.0, GONE_S - _TICK_S)))
                self._end_run()

    def _end_run(self) -> None:
        if self._run is not None:
            self._run.ended_s, self._run = asyncio.get_running_loop().time(), None

    async def _ask[T](self, statement: Callable[[], T]) -> T:
        stall_s, self.stall_s = self.stall_s, 0.0
        before_s = self._random.choice((0.0, stall_s))
        await asyncio.sleep(before_s + self._random.uniform(0, self._world.lag_s))
        if self.is_cut or not self._world.database.is_up:
            await asyncio.sleep(self._random.uniform(0, 10))
            raise ServerRefusedConnection("no answer")
        result = statement()
        await asyncio.sleep(stall_s - before_s + 0.01)
        if self._random.random() < 0.02:
            raise ServerRefusedConnection("the outcome is unknown", sqlstate="08007")
        return result

    async def read_row(self, worker: str) -> LeaseRow:
        return await self._ask(lambda: self._world.database.rows[-1])

    async def claim_row(self, worker: str, seen: LeaseRow, token: str, machine: str) -> None:
        await self._ask(lambda: self._world.database.claim_row(seen, token, machine))

    async def renew_row(self, worker: str, token: str) -> bool:
        return await self._ask(lambda: self._world.database.renew_row(token))

    async def load_memory(self) -> LeaseMemory | None:
        return self._memory

    async def save_memory(self, memory: LeaseMemory, _: str, /) -> None:
        if not self.has_disk:
            raise OSError("no space left on device")
        self._memory = memory


class LeaseWorld:
    """Everything of one run."""

    def __init__(self, seed: int) -> None:
        self.random, self.database = Random(seed), LeaseDatabase()
        self.runs: list[WorkerRun] = []
        self.lag_s = 0.02
        """The most time that a statement takes to reach the database."""
        self._tokens = count(1)
        self.machines = [LeaseMachine(self, name) for name in ("one", "two", "three")]

    def make_token(self) -> str:
        return str(next(self._tokens))

    def list_running(self) -> list[str]:
        """Return the machines on which the worker runs now."""
        return [each.machine for each in self.runs if each.ended_s == float("inf")]

    def find_holder(self) -> LeaseMachine:
        """Return the machine that ran the worker last, or any."""
        name = self.runs[-1].machine if self.runs else "one"
        return next(each for each in self.machines if each.name == name)
