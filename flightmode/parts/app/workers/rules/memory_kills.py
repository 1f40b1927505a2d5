"""Decides when a Celery task that exhausts the memory is set aside, and when it is tried again.

With `task_acks_late`, a task returns to its queue when the kernel kills its process, and does so for ever.  Such a
*return* counts only if, since the previous look, the OOM killer has run and the worker has lost a process.  The second
return sets the task aside.

That can hit an innocent task: threads die together, and the kernel kills the largest process, whoever has filled the
memory.  So each task gets a *trial*: it is requeued after a while, one at a time.  If it is then the only one that
dies, it stays aside until a worker of its queue restarts.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from flightmode.model.app.app_report import KilledTaskState

RETURNS: Final = 2
REMEMBERED_S: Final = 3 * 3600.0
"""If a worker's main process is killed, its tasks return only after `visibility_timeout`, by default an hour."""
MOST_PER_LOOK: Final = 10
MOST_ASIDE: Final = 100
"""The limit for one queue.  If so many tasks die, the fault is not theirs."""
TRIAL_AFTER_S: Final = 290.0
"""Five looks, in which the task that was put back before has usually ended."""


@dataclass(frozen=True, slots=True)
class CeleryTask:
    """A message of Celery."""

    tag: str
    """Its delivery tag, which stays the same when it returns."""
    id: str
    name: str


@dataclass(frozen=True, slots=True)
class ReturnedTask:
    """A task that has been delivered before."""

    task: CeleryTask
    taken_at: str = ""
    """When a worker took it again.  Empty if it has joined the queue since the previous look, and still waits."""


@dataclass(frozen=True, slots=True)
class SuspectTask:
    """A task that has returned when memory ran out."""

    last: ReturnedTask
    at_s: float
    returns: int


@dataclass(frozen=True, slots=True)
class TaskTrial:
    """The task that is put back next."""

    tag: str
    since_s: float


@dataclass(frozen=True, slots=True)
class KillHistory:
    """What is remembered of one queue between looks."""

    suspects: tuple[SuspectTask, ...] = ()
    trial: TaskTrial | None = None


@dataclass(frozen=True, slots=True)
class TaskMoves:
    """What to do with a queue's tasks."""

    set_aside: tuple[CeleryTask, ...] = ()
    is_alone: bool = False
    """Whether no other task has returned.  Then one that has had its trial stays aside."""
    put_back: CeleryTask | None = None


def decide_moves(
    history: KillHistory,
    returned: Sequence[ReturnedTask],
    aside: Sequence[tuple[CeleryTask, KilledTaskState]],
    now_s: float,
) -> tuple[KillHistory, TaskMoves]:
    """Add a look.  `returned` is empty unless there was an OOM kill.  `aside` has the oldest task first."""
    suspects = {suspect.last.task.tag: suspect for suspect in history.suspects if now_s - suspect.at_s < REMEMBERED_S}
    sightings = {sighting.task.tag: sighting for sighting in returned}
    for tag, sighting in sightings.items():
        suspects[tag] = SuspectTask(sighting, now_s, _count_returns(suspects.get(tag), sighting))
    room = max(0, min(MOST_PER_LOOK, MOST_ASIDE - len(aside)))
    culprits = [tag for tag in sightings if suspects[tag].returns >= RETURNS][:room]
    set_aside = tuple(suspects.pop(tag).last.task for tag in culprits)

    waiting = next((task for task, state in aside if state is KilledTaskState.ASIDE), None)
    trial = history.trial
    put_back = None
    if waiting is None:
        trial = None
    elif trial is None or trial.tag != waiting.tag:
        trial = TaskTrial(waiting.tag, now_s)
    elif now_s - trial.since_s >= TRIAL_AFTER_S:
        trial = None
        put_back = waiting
    return KillHistory(tuple(suspects.values()), trial), TaskMoves(set_aside, len(sightings) == 1, put_back)


def _count_returns(suspect: SuspectTask | None, sighting: ReturnedTask) -> int:
    """Count a return only once, although it can appear in the queue, and then in a worker at several looks."""
    if suspect is None:
        return 1
    is_same_return = bool(sighting.taken_at) and suspect.last.taken_at in ("", sighting.taken_at)
    return suspect.returns + (not is_same_return)
