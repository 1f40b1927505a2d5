"""The deploy's side of a guarded migration: follows the guard's events, and holds requests and workers for it.

`../migration/__init__.py` has the design.
"""

import asyncio
import math
import secrets
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final, Literal

from flightmode.errors import FlightmodeError
from flightmode.model.text.plural import format_count
from flightmode.operations.local.progress_events import Caution
from flightmode.parts.app.deploy.migration_steps import (
    ChangeHold,
    GrantHold,
    Migrate,
    ReadMigrationEvents,
    StopTasks,
    can_hold,
)
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import failure_output, find_problem, run_on_each
from flightmode.parts.app.machines.state import Problem
from flightmode.parts.app.migration.events import ABANDONED, REFUSAL, STOPPED, EventKind, MigrationEvent, parse_event
from flightmode.parts.app.migration.rules.locks import MOST_TRIES
from flightmode.parts.entry.haproxy.request_hold import LEASE_S
from flightmode.process.background_tasks import start_reported_task

MIGRATION_HOLD_S: Final = 15.0
"""How long requests wait for the rest of a migration.  After that, visitors get the maintenance page."""
SWITCH_HOLD_S: Final = 30.0
"""How long they wait for the new release to start."""
_DRAINS_S: Final = (1.0, 1.0, 3.0)
"""How long each try of a hold waits for the running requests.  Only the last try goes on without them."""
_BETWEEN_DRAINS_S: Final = 5.0
_RENEW_S: Final = LEASE_S / 3


def _now_s() -> float:
    return asyncio.get_running_loop().time()


def is_abandoned(problem: Problem | None) -> bool:
    """Whether the migration has failed because its machine was silent, or the primary has changed."""
    return problem is not None and f"{STOPPED}{ABANDONED}" in problem.text


class DeployHold:
    """The hold or the pause of one rollout.  Each machine ends its own when the new release answers there."""

    def __init__(self, machines: DeployMachines, *, is_pause: bool = False) -> None:
        self._machines = machines
        self.is_pause = is_pause
        self._stopped_workers: list[str] = []
        self._renewal: asyncio.Task[None] | None = None
        self._deadline_s = 0.0

    @property
    def is_held(self) -> bool:
        """Whether it has begun, and has not ended."""
        return self._renewal is not None and not self._renewal.done()

    async def begin(self, within_s: float = MIGRATION_HOLD_S) -> Problem | None:
        """Pause the workers and hold the requests, unless that is done.

        `within_s` from now, a hold is *overdue*: it goes on, but new requests get the maintenance page.
        """
        if not self.is_held:
            await self._stop_tasks()
            # The running requests may take longer than a lease.
            self._deadline_s = math.inf
            self._renewal = start_reported_task(self._keep_renewing())
            try:
                problem = await self._stop_requests()
            except FlightmodeError:
                # The hold has no deadline yet, and the caller may wait long for the lost machine.
                await self.end()
                raise
            if problem:
                await self.end()
                return problem
        self._deadline_s = math.inf if self.is_pause else _now_s() + within_s
        return None

    async def end(self, *, resumes_workers: bool = False) -> None:
        """Release the requests.  On an unreachable machine, the hold expires."""
        await self.stop_renewing()
        resumed = self._stopped_workers if resumes_workers else []
        if self._renewal is not None or resumed:
            await self._tell_machines("end", resumed)
        self._renewal = None
        if resumes_workers:
            self._stopped_workers = []

    async def stop_renewing(self) -> None:
        """Let the hold expire on the machines."""
        if self._renewal is not None:
            self._renewal.cancel()
            await asyncio.wait([self._renewal])

    async def _stop_tasks(self) -> None:
        machines = self._machines
        working = (machine.name for machine in machines.present if machine.has_workers and not machine.is_paused)
        names = [name for name in working if name not in self._stopped_workers]
        self._stopped_workers += names
        if names:
            machines.report("pausing the workers, and waiting for their tasks")
        for name, result in (await run_on_each(names, lambda name: machines.run_step(name, StopTasks()))).items():
            if result.status != 0 or result.out.strip():
                machines.report(Caution(f"{name}: a task may fail on the new schema: {failure_output(result)}"))

    async def _stop_requests(self) -> Problem | None:
        machines = self._machines
        drains_s = (machines.config.app.stop_s,) if self.is_pause else _DRAINS_S
        for number, drain_s in enumerate(drains_s, 1):
            step = ChangeHold("pause" if self.is_pause else "hold", drain_s)
            try:
                # The other machines hold requests meanwhile, so don't wait for a silent one's link to time out.
                async with asyncio.timeout(drain_s + LEASE_S):
                    results = await run_on_each(machines.present_names, partial(machines.run_step, step=step))
            except TimeoutError:
                return Problem(f"requests can't be held, because a machine has not answered for {LEASE_S} s")
            for name, result in results.items():
                if result.status != 0:
                    return Problem(f"requests can't be held on {name}: {failure_output(result)}")
            running = sum(int(result.out) for result in results.values() if result.out.strip().isdecimal())
            if not running or number == len(drains_s):
                break
            await self._tell_machines("end")
            machines.report(f"waiting for {format_count(running, 'slow request')}")
            await asyncio.sleep(_BETWEEN_DRAINS_S)
        if running:
            machines.report(Caution(f"Continuing, although that may fail {format_count(running, 'slow request')}."))
        if not machines.config.entry.domains:
            machines.report(Caution("Without [entry] there is no maintenance page, so requests may hang or fail."))
        else:
            machines.report("visitors get the maintenance page" if self.is_pause else "holding requests")
        return None

    async def _keep_renewing(self) -> None:
        renewed_s = _now_s()
        is_overdue = False
        while True:
            await asyncio.sleep(0.25)
            has_become_overdue = not is_overdue and _now_s() >= self._deadline_s
            if has_become_overdue:
                is_overdue = True
                text = "Requests can't wait any longer, so visitors get the maintenance page until the switch."
                self._machines.report(Caution(text))
            if has_become_overdue or _now_s() - renewed_s >= _RENEW_S:
                renewed_s = _now_s()
                await self._tell_machines("overdue" if is_overdue else "renew")

    async def _tell_machines(
        self, action: Literal["renew", "overdue", "end"], resumed: list[str] | None = None
    ) -> None:
        async def tell(name: str) -> None:
            step = ChangeHold(action, resumes_workers=name in (resumed or ()))
            # The rollout's next step reports a lost machine.
            with suppress(FlightmodeError, TimeoutError):
                async with asyncio.timeout(_RENEW_S):
                    await self._machines.run_step(name, step)

        await run_on_each(self._machines.present_names, tell)


class GuardedMigration:
    """One run of `app.migrate`, with a guard."""

    def __init__(self, machines: DeployMachines, name: str, hold: DeployHold) -> None:
        self._machines = machines
        self._name = name
        self._hold = hold
        self._guard = secrets.token_hex(8)
        self._received_lines = ""
        """The complete lines of the events file so far.  They are ASCII."""
        self._holds = 0
        self._may_have_committed = machines.record.may_be_incompatible
        """Whether an interrupted run may have committed an incompatible change."""
        self.incompatible = ""
        """The incompatible changes that it is known to have committed."""

    async def run(self, release: str, *, is_repeat: bool) -> Problem | None:
        """Return the migration's problem.  After an incompatible change, the hold is left to the caller."""
        machines = self._machines
        step = Migrate(release, machines.record.attempt, self._guard, self._hold.is_pause, is_repeat)
        migration = asyncio.create_task(machines.run_step(self._name, step))
        try:
            while (text := await self._read_events(migration)) is not None:
                for event in self._parse(text):
                    await self._follow(event)
            result = await migration
        except FlightmodeError:
            if self._name not in machines.lost:
                with suppress(FlightmodeError):
                    await machines.run_step(self._name, GrantHold(self._guard, REFUSAL))
            raise
        finally:
            migration.cancel()
        # A migration that succeeds prints all its events.  Its last ones have not been read yet.
        for event in self._parse(result.out[len(self._received_lines) :] if result.status == 0 else ""):
            if event.kind is not EventKind.HOLD:
                await self._follow(event)
        problem = find_problem(result)
        # The silence may have hidden the event of a commit.
        if not is_abandoned(problem):
            await self._release_hold()
        return problem

    async def _release_hold(self, *, resumes_workers: bool = False) -> None:
        """End the hold, unless a committed change may need it.  A pause lasts until the switch."""
        if self.incompatible or self._may_have_committed:
            return
        if not self._hold.is_pause:
            await self._hold.end(resumes_workers=resumes_workers)
        await self._record_hold(is_held=False)

    async def _record_hold(self, *, is_held: bool) -> None:
        record = self._machines.record
        if record.may_be_incompatible != is_held:
            changed = replace(record, held_attempt=record.attempt if is_held else "")
            await self._machines.save_record(changed, busy=self._name)

    async def _read_events(self, migration: asyncio.Task[object]) -> str | None:
        """Return the guard's new events.  None: the migration has ended, or its machine is too old for a guard."""
        step = ReadMigrationEvents(self._guard, len(self._received_lines))
        reading = asyncio.create_task(self._machines.run_step(self._name, step))
        try:
            await asyncio.wait([migration, reading], return_when=asyncio.FIRST_COMPLETED)
            if not reading.done() or reading.result().status != 0:
                return None
            text = reading.result().out
            return None if migration.done() and not text else text
        finally:
            reading.cancel()

    def _parse(self, text: str) -> list[MigrationEvent]:
        lines = text[: text.rfind("\n") + 1]
        self._received_lines += lines
        return [event for line in lines.splitlines() if (event := parse_event(line))]

    async def _follow(self, event: MigrationEvent) -> None:
        machines = self._machines
        match event.kind:
            case EventKind.HOLD:
                if not self._hold.is_pause:
                    machines.report(f"the migration {event.text}, so the running release must wait")
                await machines.run_step(self._name, GrantHold(self._guard, await self._hold_for(event)))
            case EventKind.RELEASE:
                await self._release_hold(resumes_workers=True)
            case EventKind.INCOMPATIBLE:
                self.incompatible = event.text
                if not (self._hold.is_pause or can_hold(machines.config)):
                    text = f"The migration {event.text}, so the old release may fail until all machines have switched."
                    machines.report(Caution(f"{text} Requests can wait only with `entry.overload_protection`."))
            case EventKind.NEWS:
                machines.report(event.text)
            case EventKind.CAUTION:
                machines.report(Caution(f"{self._name}: {event.text}."))

    async def _hold_for(self, event: MigrationEvent) -> int:
        """Return what to write into the grant file.  Holds are limited, because a migration can forge events."""
        self._holds += 1
        # In a pause, a further hold costs the customers nothing.
        if self._holds > MOST_TRIES and not self._hold.is_pause:
            return REFUSAL
        # A repeated request must not extend the hold.
        if not self._hold.is_held and (problem := await self._hold.begin()):
            self._machines.report(Caution(problem.text))
            return REFUSAL
        try:
            # Before the commit, because the machine may be lost with all that it knows.
            await self._record_hold(is_held=True)
        except FlightmodeError:
            # The guard gets no grant, so the old release still fits.
            await self._hold.end(resumes_workers=not self.incompatible)
            raise
        return event.number
