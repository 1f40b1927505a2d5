"""Claims one run, stays with its command, and records its end."""

import asyncio
import math
import signal
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import PostgresError
from flightmode.model.jobs import GRACE_S, LEASE_S, Job, Start, State
from flightmode.parts.jobs.rules import rule
from flightmode.parts.jobs.runner.port import Claims, Command

_log = structlog.get_logger("jobs.supervisor")

RENEW_S: Final = 10.0
AGAIN_S: Final = 1.0


class Supervisor:
    """One try at a job's open run.  On most machines it loses the claim, and ends at once."""

    def __init__(
        self,
        job: Job,
        machine: str,
        token: str,
        claims: Claims,
        execute: Callable[[Job, Start], Awaitable[Command]],
        now_s: Callable[[], float],
    ) -> None:
        """No other supervisor may ever have this `token`.  `execute` raises OSError."""
        self._job, self._machine, self._token = job, machine, token
        self._claims, self._execute, self._now_s = claims, execute, now_s
        self._lease_ends_s = -math.inf
        self._is_stopping = False

    def stop(self) -> None:
        """Cut the run off, as when the machine shuts down."""
        self._is_stopping = True

    async def run(self) -> None:
        """Do all of it.  Raises PostgresError only before it has tried to claim."""
        asked_s, look = self._now_s(), await self._claims.look()
        history = look.jobs.get(self._job.name)
        start = None if history is None else rule.to_start(self._job, history, look.wall_s)
        if start is None or not await self._claim(start):
            return
        if self._now_s() - asked_s > start.start_by_wall_s - look.wall_s + RENEW_S:
            await self._finish(State.MISSED, None, b"")
            return
        _log.info("the job starts", job=start.job, due=start.due_wall_s, attempt=start.attempt)
        try:
            command = await self._execute(self._job, start)
        except OSError as failure:
            await self._finish(State.FAILED, None, str(failure).encode(errors="replace"))
            return
        state, status = await self._watch(start, command)
        await self._finish(state, status, command.output())

    async def _claim(self, start: Start) -> bool:
        """Return whether the run is ours.  After an unknown outcome it asks again."""
        while not self._is_stopping:
            try:
                await self._claims.claim(start, self._token, self._machine)
                if not await self._renew(b""):
                    return False
                if self._lease_ends_s - self._now_s() > LEASE_S / 2:
                    return True
            except PostgresError as failure:
                _log.warning("the claim's outcome is unknown", why=failure.message)
                await asyncio.sleep(AGAIN_S)
        return False

    async def _renew(self, output: bytes) -> bool:
        """The lease counts from before the request.  The others count from a later time."""
        sent_s = self._now_s()
        is_ours = await self._claims.renew(self._token, output)
        if is_ours:
            self._lease_ends_s = sent_s + LEASE_S
        return is_ours

    async def _watch(self, start: Start, command: Command) -> tuple[State, int]:
        """Wait for the command's end.  A database that hangs delays no signal."""
        limit_s = self._now_s() + self._job.timeout_s
        ended = asyncio.ensure_future(command.wait())
        renewing = asyncio.create_task(self._keep_claim(start, command))
        stopped: State | None = None
        kill_s = math.inf
        try:
            while not (await asyncio.wait({ended}, timeout=AGAIN_S))[0]:
                now_s = self._now_s()
                is_cut_off = self._is_stopping or now_s >= self._lease_ends_s
                if stopped is None and (is_cut_off or now_s >= limit_s):
                    stopped = State.CUT_OFF if is_cut_off else State.TIMED_OUT
                    kill_s = now_s + GRACE_S
                    command.signal(signal.SIGTERM)
                if now_s >= min(kill_s, self._lease_ends_s + GRACE_S):
                    command.signal(signal.SIGKILL)
        finally:
            renewing.cancel()
            await asyncio.wait({renewing})
        status = ended.result()
        return stopped or (State.SUCCEEDED if status == 0 else State.FAILED), status

    async def _keep_claim(self, start: Start, command: Command) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            try:
                if await self._renew(command.output()):
                    continue
                # A forced failover or a restore has lost the claim.  Put it back, if it is free.
                again = replace(start, claim_by_wall_s=math.inf)
                await self._claims.claim(again, self._token, self._machine)
                if not await self._renew(command.output()):
                    self.stop()
            except PostgresError as failure:
                _log.warning("the claim was not renewed", why=failure.message)

    async def _finish(self, state: State, status: int | None, output: bytes) -> None:
        _log.info("the job has ended", job=self._job.name, state=state.value, status=status)
        while True:
            try:
                await self._claims.finish(self._token, state, status, output)
            except PostgresError as failure:
                _log.warning("the end is not recorded yet", why=failure.message)
                if self._is_stopping:
                    return
                await asyncio.sleep(RENEW_S / 2)
            else:
                return
