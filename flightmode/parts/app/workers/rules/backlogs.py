"""Decides from the age of its oldest task whether a queue has fallen behind.

Celery's messages have no timestamp.  But a queue is a list that is served in order, so it is enough to remember how
many tasks arrived at each look, and to count how many of the previous look's tasks still wait.

Age alone would raise an alarm for every nightly batch.  So a queue that will be empty within `DRAIN_S` is left alone.
"""

from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Final

LATE_S: Final = 570.0
"""Ten looks.  A queue whose oldest task is younger is never behind, even if it was before."""
OLD_S: Final = 3600.0
"""A queue that grows may be a batch that is still being queued, so it gets this long."""
DRAIN_S: Final = 6 * 3600.0
"""The time in which a backlog must be gone.  For 100,000 tasks, that is about five a second."""
_PACE_LOOKS: Final = 30
_MOST_ARRIVALS: Final = 400
"""Bounds the history.  Tasks from earlier looks are given the age of the oldest task."""


@dataclass(frozen=True, slots=True)
class QueueLook:
    """One look at a list of tasks that is not empty."""

    length: int
    newest: str
    """The digest of the newest task."""
    survivors: int
    """How many of the previous look's tasks still wait."""
    is_due: bool = True
    """False if the next task has an ETA in the future."""


@dataclass(frozen=True, slots=True)
class TaskArrivals:
    """The waiting tasks that first appeared at the same look."""

    at_s: float
    count: int


@dataclass(frozen=True, slots=True)
class QueuePace:
    """A queue's length at a look, and how many tasks were taken since the previous one."""

    at_s: float
    length: int
    taken: int = 0


@dataclass(frozen=True, slots=True)
class Backlog:
    """What is remembered of one list between looks.  Each tuple has the oldest item first."""

    newest: str
    arrivals: tuple[TaskArrivals, ...]
    paces: tuple[QueuePace, ...]
    is_behind: bool = False

    @property
    def age_s(self) -> float:
        """A lower bound on the oldest task's age at the last look."""
        return self.paces[-1].at_s - self.arrivals[0].at_s


def extend_backlog(before: Backlog | None, look: QueueLook, now_s: float) -> Backlog:
    """Add a look, and judge whether the queue is behind."""
    survivors = min(look.survivors, look.length)
    if before is None or not survivors:
        return Backlog(look.newest, (TaskArrivals(now_s, look.length),), (QueuePace(now_s, look.length),))
    oldest, *later = before.arrivals
    arrivals = _keep_newest((oldest, *later[-_MOST_ARRIVALS:]), survivors)
    if look.length > survivors:
        arrivals += (TaskArrivals(now_s, look.length - survivors),)
    pace = QueuePace(now_s, look.length, taken=max(0, before.paces[-1].length - survivors))
    backlog = Backlog(look.newest, arrivals, (*before.paces[-_PACE_LOOKS:], pace))
    is_late = look.is_due and backlog.age_s >= LATE_S
    return replace(backlog, is_behind=is_late and (before.is_behind or _cannot_catch_up(backlog)))


def _keep_newest(arrivals: tuple[TaskArrivals, ...], count: int) -> tuple[TaskArrivals, ...]:
    """Return the arrivals of the newest `count` tasks.  Those that were put in front count among the oldest."""
    first = len(arrivals) - 1
    while first > 0 and count > arrivals[first].count:
        count -= arrivals[first].count
        first -= 1
    return (replace(arrivals[first], count=count), *arrivals[first + 1 :])


def _cannot_catch_up(backlog: Backlog) -> bool:
    first = backlog.paces[0]
    last = backlog.paces[-1]
    taken = sum(pace.taken for pace in backlog.paces[1:])
    # If none is taken, the workers may be busy with a few long tasks.
    is_too_slow = taken > 0 and last.length * (last.at_s - first.at_s) > taken * DRAIN_S
    if is_too_slow or backlog.age_s >= DRAIN_S:
        return True
    has_new_tasks = last.length + taken > first.length
    # A second batch lengthens the queue at only a few looks.  So it is enough if two thirds of them show a good pace.
    good_steps = sum(_drains_in_time(earlier, later) for earlier, later in pairwise(backlog.paces))
    drains = _drains_in_time(first, last) or 3 * good_steps >= 2 * len(backlog.paces)
    return backlog.age_s >= OLD_S and has_new_tasks and not drains


def _drains_in_time(earlier: QueuePace, later: QueuePace) -> bool:
    return later.length * (later.at_s - earlier.at_s) <= (earlier.length - later.length) * DRAIN_S
