"""Decides when a worker that runs, but takes no tasks, is restarted.

The evidence is the task at the head of a queue.  A queue's length proves nothing, because tasks may come as fast as
they go.  A worker is restarted only if it is known to be idle while that task waits.

A *look* is one observation of a worker and its queues.  The stall guard takes one every minute.
"""

from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from flightmode.model.app.app_report import StallState
from flightmode.parts.app.workers.rules.hung_web_server import RESTART_INTERVAL_S, RESTART_REPORTED_S

STALLED_S: Final = 170.0
"""Four looks, a minute apart.  Celery waits up to 32 seconds between its attempts to reconnect."""
UNEXPLAINED_S: Final = 900.0
"""How long a task may wait for a worker that could be busy, before that is reported."""
EXIT_S: Final = 45.0
"""The time that an idle worker has for its shutdown."""
MOST_RESTARTS: Final = 3
"""The limit for one waiting task, which may not be meant for this worker."""
_LEAST_LOOKS: Final = 3
"""Time alone is no evidence, because the whole machine may have been suspended between two looks."""


class Activity(StrEnum):
    """What a worker is known to do."""

    IDLE = "idle"
    BUSY = "busy"
    """It runs tasks, or was told to pause."""
    UNKNOWN = "unknown"


class Remedy(StrEnum):
    """What to do to a worker's main process.  systemd starts a worker again after any exit."""

    NONE = "none"
    TERMINATE = "terminate"
    """Celery and RQ then finish their running tasks.  No time limit applies, unlike in `systemctl restart`."""
    KILL = "kill"


@dataclass(frozen=True, slots=True)
class WorkerLook:
    """One look at a worker and its queues, while the cache serves."""

    process: str
    """Identifies the main process.  Unlike a pid, it is never used again."""
    cache_server: str
    """Changes with each failover of the cache."""
    activity: Activity
    heads: tuple[str, ...] = ()
    """The next task of each of its queues that has one, as `DIGEST QUEUE`."""
    is_pool_idle: bool = False
    """Whether it is Celery, and none of its child processes runs a task."""


@dataclass(frozen=True, slots=True)
class TaskWait:
    """The looks in a row at which the same tasks have waited for a worker that was not busy."""

    look: WorkerLook
    """The last one, with only the heads that all of them have seen."""
    since_s: float
    idle_since_s: float
    idle_looks: int


@dataclass(frozen=True, slots=True)
class WorkerRestart:
    """The last restart of a worker."""

    at_s: float
    process: str
    heads: tuple[str, ...]
    count: int
    """How many restarts these tasks have caused."""


@dataclass(frozen=True, slots=True)
class StallHistory:
    """What is remembered of one worker between looks."""

    wait: TaskWait | None = None
    restart: WorkerRestart | None = None


def decide_remedy(history: StallHistory, look: WorkerLook | None, now_s: float) -> tuple[StallHistory, Remedy]:
    """Add a look to the history.  `look` is None if the worker does not run, or the cache does not serve."""
    wait = _extend_wait(history.wait, look, now_s)
    restart = history.restart
    history = StallHistory(wait, restart)
    if look is not None and restart is not None and look.process == restart.process:
        # A second SIGTERM would make RQ kill its job.
        is_stuck = look.is_pool_idle and now_s - restart.at_s >= EXIT_S
        return history, Remedy.KILL if is_stuck else Remedy.NONE
    if wait is None or wait.idle_looks < _LEAST_LOOKS or now_s - wait.idle_since_s < STALLED_S:
        return history, Remedy.NONE
    if restart is not None and now_s - restart.at_s < RESTART_INTERVAL_S:
        return history, Remedy.NONE
    failed_restarts = _count_failed_restarts(history)
    if failed_restarts >= MOST_RESTARTS:
        return history, Remedy.NONE
    restart = WorkerRestart(now_s, wait.look.process, wait.look.heads, failed_restarts + 1)
    return StallHistory(wait, restart), Remedy.TERMINATE


def describe_stall(history: StallHistory, now_s: float) -> tuple[StallState, str] | None:
    """Return what to report about a worker, and the queue that it is about."""
    wait = history.wait
    restart = history.restart
    if restart is not None and _count_failed_restarts(history):
        if restart.count > 1 or now_s - restart.at_s >= STALLED_S:
            return StallState.UNCURED, _name_queue(restart.heads)
    elif wait is not None and now_s - wait.since_s >= UNEXPLAINED_S:
        return StallState.UNEXPLAINED, _name_queue(wait.look.heads)
    if restart is not None and now_s - restart.at_s < RESTART_REPORTED_S:
        return StallState.RESTARTED, _name_queue(restart.heads)
    return None


def _extend_wait(before: TaskWait | None, look: WorkerLook | None, now_s: float) -> TaskWait | None:
    if look is None or not look.heads or look.activity is Activity.BUSY:
        return None
    is_idle = look.activity is Activity.IDLE
    fresh = TaskWait(look, since_s=now_s, idle_since_s=now_s, idle_looks=1 if is_idle else 0)
    if before is None or before.look.cache_server != look.cache_server:
        return fresh
    unmoved = tuple(head for head in look.heads if head in before.look.heads)
    if not unmoved:
        return fresh
    wait = replace(fresh, look=replace(look, heads=unmoved), since_s=before.since_s)
    if is_idle and before.idle_looks and before.look.process == look.process:
        return replace(wait, idle_since_s=before.idle_since_s, idle_looks=before.idle_looks + 1)
    return wait


def _count_failed_restarts(history: StallHistory) -> int:
    """Count the restarts for a task that still waits."""
    if history.wait is None or history.restart is None:
        return 0
    return history.restart.count if set(history.wait.look.heads) & set(history.restart.heads) else 0


def _name_queue(heads: tuple[str, ...]) -> str:
    return heads[0].partition(" ")[2]
