"""Claims one run, stays with its command, and records its end."""

import asyncio
import math
import signal
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import PostgresError
from flightmode.model.app.jobs import GRACE_S, LEASE_S, DueJobRun, JobRunState, ScheduledJob
from flightmode.parts.jobs.rules import scheduling
from flightmode.parts.jobs.runner.port import JobClaims, JobCommand
from flightmode.process.background_tasks import start_reported_task

_log = structlog.get_logger("jobs.supervisor")

RENEW_S: Final = 10.0
AGAIN_S: Final = 1.0


class JobSupervisor:
    """One try at a job's open run.  On most machines it loses the claim, and ends at once."""

    def __init__(
        self,
        job: ScheduledJob,
        machine: str,
        token: str,
        claims: JobClaims,
        execute: Callable[[ScheduledJob, DueJobRun], Awaitable[JobCommand]],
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
        asked_s, look = self._now_s(), await self._claims.read_jobs()
        history = look.jobs.get(self._job.name)
        start = None if history is None else scheduling.find_run_to_start(self._job, history, look.wall_s)
        if start is None or not await self._claim_run(start):
            return
        if self._now_s() - asked_s > start.start_by_wall_s - look.wall_s + RENEW_S:
            await self._record_result(JobRunState.MISSED, None, b"")
            return
        _log.info("the job starts", job=start.job, due=start.due_wall_s, attempt=start.attempt)
        try:
            command = await self._execute(self._job, start)
        except OSError as failure:
            await self._record_result(JobRunState.FAILED, None, str(failure).encode(errors="replace"))
            return
        state, status = await self._wait_for_command(start, command)
        await self._record_result(state, status, command.output())

    async def _claim_run(self, start: DueJobRun) -> bool:
        """Return whether the run is ours.  After an unknown outcome it asks again."""
        while not self._is_stopping:
            try:
                await self._claims.claim_run(start, self._token, self._machine)
                if not await self._renew_claim(b""):
                    return False
                if self._lease_ends_s - self._now_s() > LEASE_S / 2:
                    return True
            except PostgresError as failure:
                _log.warning("the claim's outcome is unknown", why=failure.message)
                await asyncio.sleep(AGAIN_S)
        return False

    async def _renew_claim(self, output: bytes) -> bool:
        """The lease counts from before the request.  The others count from a later time."""
        sent_s = self._now_s()
        is_ours = await self._claims.renew_claim(self._token, output)
        if is_ours:
            self._lease_ends_s = sent_s + LEASE_S
        return is_ours

    async def _wait_for_command(self, start: DueJobRun, command: JobCommand) -> tuple[JobRunState, int]:
        """Wait for the command's end.  A database that hangs delays no signal."""
        limit_s = self._now_s() + self._job.timeout_s
        ended = asyncio.ensure_future(command.wait())
        renewing = start_reported_task(self._keep_renewing_claim(start, command))
        stopped: JobRunState | None = None
        kill_s = math.inf
        try:
            while not (await asyncio.wait({ended}, timeout=AGAIN_S))[0]:
                now_s = self._now_s()
                is_cut_off = self._is_stopping or now_s >= self._lease_ends_s
                if stopped is None and (is_cut_off or now_s >= limit_s):
                    stopped = JobRunState.CUT_OFF if is_cut_off else JobRunState.TIMED_OUT
                    kill_s = now_s + GRACE_S
                    command.signal(signal.SIGTERM)
                if now_s >= min(kill_s, self._lease_ends_s + GRACE_S):
                    command.signal(signal.SIGKILL)
        finally:
            renewing.cancel()
            await asyncio.wait({renewing})
        status = ended.result()
        return stopped or (JobRunState.SUCCEEDED if status == 0 else JobRunState.FAILED), status

    async def _keep_renewing_claim(self, start: DueJobRun, command: JobCommand) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            try:
                if await self._renew_claim(command.output()):
                    continue
                # A forced failover or a restore has lost the claim.  Put it back, if it is free.
                again = replace(start, claim_by_wall_s=math.inf)
                await self._claims.claim_run(again, self._token, self._machine)
                if not await self._renew_claim(command.output()):
                    self.stop()
            except PostgresError as failure:
                _log.warning("the claim was not renewed", why=failure.message)

    async def _record_result(self, state: JobRunState, status: int | None, output: bytes) -> None:
        _log.info("the job has ended", job=self._job.name, state=state.value, status=status)
        while True:
            try:
                await self._claims.finish_run(self._token, state, status, output)
            except PostgresError as failure:
                _log.warning("the end is not recorded yet", why=failure.message)
                if self._is_stopping:
                    return
                await asyncio.sleep(RENEW_S / 2)
            else:
                return
