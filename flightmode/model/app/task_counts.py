"""What a machine's workers have logged about their tasks, in the minutes after it has switched to a release."""

from dataclasses import dataclass
from typing import Final

UNIT: Final = "flightmode-task-counts.service"
RUNTIME: Final = "flightmode-task-counts"
"""Below /run.  It exists while the unit runs."""
RESULT: Final = f"/run/{RUNTIME}/counts.json"
COUNTED_S: Final = 600
"""How long after a switch the unit counts."""
MOST_TASKS: Final = 12


@dataclass(frozen=True, slots=True)
class TaskCounts:
    """The runs of one task function in the last minute, as far as that is after the switch."""

    name: str
    succeeded: int = 0
    """Celery logs a success only at the level INFO.  So 0 does not mean that there was none."""
    failed: int = 0
    failed_slices: int = 0
    """A bit for each 5 s in which it has failed.  The lowest is the latest."""
    earlier_failed: float = 0.0
    """The failures per minute before the switch: of the last minute or the last ten, whichever is more."""
    worked_earlier: bool = False
    """Whether it was seen to succeed in the ten minutes before the switch."""
    has_worked: bool = False
    """Whether it has run well for a while since the switch."""
    fails_remotely: bool = False
    """Whether most of its exceptions tell of another service, as a timeout does."""


@dataclass(frozen=True, slots=True)
class TaskReport:
    """The tasks that fail most on one machine, and then the busiest."""

    counted_s: float
    """The length of the period: a minute, or the time since the switch."""
    tasks: tuple[TaskCounts, ...] = ()
