"""Reads what has happened to a list of tasks since the previous look, and moves single Celery tasks.

Each move is one script, which adds the task to its new place before it removes it from the old one.  So a full cache
refuses the whole move.  A task's arguments never leave the cache.
"""

import base64
import time
import zlib
from dataclasses import dataclass
from datetime import datetime
from itertools import batched
from typing import Final

from flightmode.model.app.app_report import KilledTask, KilledTaskState
from flightmode.parts.app.workers.celery_bindings import resolve_route
from flightmode.parts.app.workers.queue_layouts import QueueLayout
from flightmode.parts.app.workers.rules.backlogs import QueueLook
from flightmode.parts.app.workers.rules.memory_kills import MOST_ASIDE, CeleryTask, ReturnedTask
from flightmode.parts.cache.blocking_connection import BlockingCacheConnection
from flightmode.program_files import render_program

_PAGE: Final = 1000
"""How many tasks one script reads, which limits how long it blocks other clients."""
_SEARCH_S: Final = 5.0
_TRIAL_KEPT_S: Final = 30 * 86400
_RECENT_FAILURE_S: Final = 180.0
_SCRIPT: Final = render_program(__file__, "task_lists.lua", page=_PAGE, most_aside=MOST_ASIDE, kept_s=_TRIAL_KEPT_S)


@dataclass(frozen=True, slots=True)
class TaskLists:
    """The lists of one queue.  The connection must have selected their database.  Each method raises OSError."""

    connection: BlockingCacheConnection
    layout: QueueLayout
    queue: str

    def read_list(self, key: str, newest_before: str, *, is_hit: bool) -> tuple[QueueLook | None, list[ReturnedTask]]:
        """Return the list's state, or None if it is empty.  With `is_hit`, also return its newly redelivered tasks.

        A queue is *hit* if one of its workers has just lost a process to the OOM killer.  Only tasks newer than the
        digest `newest_before` are read.  If that takes too long, all tasks count as new.
        """
        length, newest, eta = self._run("summarize", key, self.layout.library)
        if not newest:
            return None, []
        returned = []
        survivors = -1
        skipped = 0
        deadline_s = time.monotonic() + _SEARCH_S
        while (newest_before or is_hit) and survivors < 0 and time.monotonic() < deadline_s:
            count, *fields = self._run("search", key, self.layout.library, newest_before, str(skipped))
            rows = batched(fields if is_hit else (), 4, strict=True)
            returned += [ReturnedTask(CeleryTask(*task)) for *task, task_eta in rows if _is_due(task_eta)]
            survivors = int(count)
            skipped += _PAGE
        return QueueLook(int(length), newest, max(0, survivors), _is_due(eta)), returned

    def list_retaken_tasks(self) -> list[ReturnedTask]:
        """Return the redelivered tasks that a Celery worker holds, except those with a future ETA."""
        rows = list(batched(self._run("list_retaken"), 6, strict=True))
        own_routes = {
            route
            for route in {row[-1] for row in rows}
            if self.queue in resolve_route(self.connection, self.layout.prefix, self.layout.separator, route)
        }
        return [
            ReturnedTask(CeleryTask(*task), taken_at)
            for *task, eta, taken_at, route in rows
            if route in own_routes and _is_due(eta)
        ]

    def list_aside(self) -> list[tuple[CeleryTask, KilledTaskState]]:
        """Return the tasks that are set aside, the oldest first."""
        rows = batched(self._run("list_aside"), 4, strict=True)
        states = {"failed": KilledTaskState.STAYS_ASIDE}
        return [(CeleryTask(*task), states.get(trial, KilledTaskState.ASIDE)) for *task, trial in rows]

    def set_aside(self, task: CeleryTask, *, is_alone: bool) -> bool:
        """Move a queued or unacknowledged task to the list of those set aside.  Returns False if it is gone.

        Celery then can't requeue it.  A run in progress continues, and if that succeeds, the task runs twice.
        `is_alone` means that no other task was killed.  If this run was already a retry, the task then stays aside.
        """
        outcome = "failed" if is_alone else "begun"
        return self._run("set_aside", task.tag, outcome, *self.layout.list_keys(self.queue)) == ["moved"]

    def put_back(self, task: CeleryTask) -> bool:
        """Move a task to the end of its queue.  Returns False if another machine was faster."""
        return self._run("put_back", task.tag, self.layout.list_keys(self.queue)[0]) == ["moved"]

    def forget_trials(self) -> None:
        """Let each task that stays aside be tried again."""
        self._run("forget_trials")

    def list_killed_jobs(self) -> list[KilledTask]:
        """Return the RQ jobs that have just failed because SIGKILL ended their process."""
        send = self.connection.send_command
        prefix = self.layout.prefix
        jobs = []
        for job_id in send("ZREVRANGE", f"{prefix}failed:{self.queue}", "0", "49"):
            for entry, fields in send("XREVRANGE", f"{prefix}results:{job_id}", "+", "-", "COUNT", "1"):
                is_recent = time.time() - int(entry.partition("-")[0]) / 1000 < _RECENT_FAILURE_S
                if is_recent and _is_kill(dict(batched(fields, 2, strict=True)).get("exc_string", "")):
                    # The rest of the description has the job's arguments.
                    name = (send("HGET", f"{prefix}job:{job_id}", "description") or "").partition("(")[0]
                    jobs.append(KilledTask(self.queue, name[:100], job_id[:100], KilledTaskState.FAILED.value))
        return jobs

    def is_job_failed(self, job_id: str) -> bool:
        """Whether an RQ job is still among the failed ones."""
        return self.connection.send_command("ZSCORE", f"{self.layout.prefix}failed:{self.queue}", job_id) is not None

    def _run(self, action: str, *arguments: str) -> list[str]:
        aside_key = f"flightmode:aside:{self.layout.prefix}{self.queue}"
        keys = (aside_key, self.layout.unacked_key, self.layout.unacked_index_key)
        return list(self.connection.send_command("EVAL", _SCRIPT, "3", *keys, action, *arguments))


def _is_due(eta: str) -> bool:
    try:
        return not eta or datetime.fromisoformat(eta).timestamp() <= time.time()
    except ValueError, OverflowError:
        return True


def _is_kill(packed_error: str) -> bool:
    try:
        error = zlib.decompressobj().decompress(base64.b64decode(packed_error), 200)
    except ValueError, zlib.error:
        return False
    return error.startswith(b"Work-horse terminated unexpectedly") and b"(signal 9)" in error
