"""The time after a deploy, in which errors, slow pages or failing tasks may take the release back."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

WATCH_S: Final = 1800.0


@dataclass(frozen=True, slots=True)
class PageBaseline:
    """How one page did before a switch."""

    page: int
    good: int = 0
    """Its good answers in the last minute."""
    error_share: float = 0.0
    slow_ms: int = 0
    """An answer that takes this long is slow for this page.  0: its speed is not judged."""
    slow_share: float = 0.0


class Symptom(StrEnum):
    """A way in which a release can be bad."""

    ERRORS = "errors"
    SLOW_PAGES = "slow-pages"
    FAILED_TASKS = "failed-tasks"


class RollbackRisk(StrEnum):
    """Why the previous release may do harm of its own in a trial."""

    SCHEMA = "schema"
    """The deploy's migration was incompatible, or ran in a pause."""
    NEW_TASKS = "new-tasks"
    """It lacks a task of the new release, or the task has other parameters.  Its workers would discard that."""
    UNKNOWN_TASKS = "unknown-tasks"
    """The release check could not tell."""


@dataclass(frozen=True, slots=True)
class Suspicion:
    """What a trial must show to be better with the previous release."""

    symptom: Symptom
    reason: str
    pages: tuple[int, ...] = ()
    """The slow ones."""
    tasks: tuple[str, ...] = ()
    failures_per_minute: float = 0.0
    """Of those tasks."""
    is_repeated: bool = False
    """Whether it has ended in a first trial, and has come back with the release."""


@dataclass(frozen=True, slots=True)
class TrialVerdict:
    """Whether customers do better with the previous release."""

    is_better: bool
    seen: str
    needs_repeat: bool = False
    """Whether they did, but perhaps only because another cause has passed.  Then `is_better` is false."""


@dataclass(frozen=True, slots=True)
class ReleaseWatch:
    """A release that is being watched, or was."""

    release: str
    previous: str
    began_wall_s: float
    has_tried: bool = False
    """Whether a trial is open, or was the last.  Only one for slow pages or tasks may be followed by another."""
    baseline: tuple[PageBaseline, ...] = ()
    verdict: TrialVerdict | None = None
    """What the trial has found.  It stands, whatever interrupts the trial afterwards."""
    suspicion: Suspicion | None = None
    """That of the open trial, or of the last.  None in a trial means errors."""
    tried_symptoms: tuple[Symptom, ...] = ()
    awaits_repeat: bool = False
    """Whether the last trial's verdict needs a repeat."""
    started_wall_s: float = 0.0
    """When the last order that restarts the application has ended."""
    rollback_risk: RollbackRisk | None = None


def is_watched(watch: ReleaseWatch | None, wall_s: float) -> bool:
    """Whether the release may still get a trial."""
    if watch is None or watch.has_tried or watch.previous in ("", watch.release):
        return False
    return abs(wall_s - watch.began_wall_s) < WATCH_S


@dataclass(frozen=True, slots=True)
class PageCounts:
    """The answers for one page, with the fields of `AnswerCounts`."""

    page: int
    good: int
    errors: int
    served_groups: int
    failed_groups: int


@dataclass(frozen=True, slots=True)
class ReturnWatch:
    """The previous release, which is watched in turn because it now runs on the new schema."""

    release: str
    """The release that the cluster leaves."""
    previous: str
    began_wall_s: float
    baseline: tuple[PageBaseline, ...] = ()
    """From before the deploy of `release`."""
    pages: tuple[PageCounts, ...] = ()
    """The sum of the minutes that were counted."""
    counted_wall_s: float = 0.0
    harm: str = ""
    """Which pages were found to fail.  That ends the counting."""


def begin_return_watch(watch: ReleaseWatch, wall_s: float) -> ReturnWatch:
    """Return the watch for the time after going back from this release."""
    return ReturnWatch(watch.release, watch.previous, wall_s, watch.baseline)
