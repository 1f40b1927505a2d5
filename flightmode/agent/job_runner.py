"""Runs a node's long jobs, one at a time: a clone, a rewind, a start, a stop.

The loop keeps running meanwhile, because renewals must not wait. Later views show it the running
job and its result.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

import structlog

from flightmode.agent.clock import Clock
from flightmode.agent.wakeup import Wakeup
from flightmode.errors import FlightmodeError, InternalBug, JobRunnerBusy
from flightmode.model.cluster.cluster_state import StandbyCompletion
from flightmode.model.cluster.view import JobResult, RunningAgentJob
from flightmode.model.wal.copy_survey import CopySurvey

_log = structlog.get_logger("agent.job")


class JobRunner:
    """Runs at most one job at a time and remembers the last result of each kind."""

    def __init__(self, clock: Clock, wakeup: Wakeup) -> None:
        self._clock = clock
        self._wakeup = wakeup
        self._task: asyncio.Task[None] | None = None
        self._results: dict[str, JobResult] = {}
        self.running: RunningAgentJob | None = None
        self._given_up: str | None = None

    @property
    def results(self) -> tuple[JobResult, ...]:
        return tuple(self._results.values())

    def begin(self, kind: str, term: int, work: Coroutine[Any, Any, object], source: str = "") -> None:
        """Start `work`.  Raises Busy (and closes `work`) when another job runs.

        `source`: the leader that the job depends on, if any.  See `cancel_if_source_stale`.
        """
        if self.running is not None:
            work.close()
            raise JobRunnerBusy(f"{self.running.kind} is in progress; {kind} has to wait")
        self.running = RunningAgentJob(kind, term, self._clock.now_s(), source)
        self._given_up = None
        self._task = asyncio.create_task(self._run(self.running, work), name=f"job {kind}")

    async def _run(self, job: RunningAgentJob, work: Coroutine[Any, Any, object]) -> None:
        error: str | None = None
        value: object = None
        case, preview = "", None
        try:
            value = await work
        except asyncio.CancelledError:
            error = self._given_up or JobRunnerBusy.with_code("the job was cancelled")
            _log.info("job cancelled", job=job.kind, term=job.term, why=error)
        except FlightmodeError as failure:
            error, case, preview = str(failure), failure.case, failure.preview
            _log.error("job failed", job=job.kind, term=job.term, error=error)
        except Exception as failure:
            error = InternalBug.with_code(f"{type(failure).__name__}: {failure}")
            _log.exception("job failed unexpectedly", job=job.kind, term=job.term)
        finally:
            completion = value if isinstance(value, StandbyCompletion) else None
            survey = value if isinstance(value, CopySurvey) else CopySurvey()
            self._results[job.kind] = JobResult(
                kind=job.kind,
                term=job.term,
                ended_s=self._clock.now_s(),
                error=error,
                completion=completion,
                copies=survey.copies,
                error_case=case,
                error_preview=preview,
                live_machines=survey.live_machines,
            )
            self.running = None
            self._wakeup.set()

    def cancel_if_source_stale(self, leader: str) -> None:
        """Cancel the running job if it depends on a node other than the current `leader`.

        PostgreSQL's tools wait forever for a server whose disk has stalled.
        """
        job = self.running
        if job is None or not job.source or job.source == leader or self._task is None:
            return
        if self._given_up is None:
            self._given_up = JobRunnerBusy.with_code(f"{job.source} no longer leads, so the {job.kind} was cancelled")
            self._task.cancel()

    def cancel_nowait(self, why: str) -> None:
        """Cancel the running job once, without waiting.  It may take its time to clean up."""
        if self.running is not None and self._task is not None and self._given_up is None:
            self._given_up = JobRunnerBusy.with_code(why)
            self._task.cancel()

    async def cancel(self) -> None:
        """Cancel the running job, and wait until it has ended."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
