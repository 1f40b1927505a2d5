"""What can be reported: one signal for each thing that is wrong now."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final


class Level(StrEnum):
    """How loud a signal is."""

    NEWS = "news"
    """For the daily digest: a failover that worked."""
    WARNING = "warning"
    """One push message: nothing is lost yet, and a person should act within days."""
    ALARM = "alarm"
    """Repeated until a person acknowledges it, then sent to the next person."""


LOUDNESS: Final = {Level.NEWS: 0, Level.WARNING: 1, Level.ALARM: 2}


@dataclass(frozen=True, slots=True)
class Signal:
    """Something that is wrong now."""

    code: str
    """Like FM602: one code, one alert, one page of the runbook."""
    subject: str
    """The node or thing that it is about; empty: the whole cluster."""
    level: Level
    customers: str
    """What customers notice, as a sentence."""
    cause: str
    command: str
    """What to type first."""
    after_s: float = 0.0
    """How long it must last before anybody is told: most things heal by themselves."""
    person: str = ""
    """The only recipient of a test alert.  Empty for an ordinary alert."""
    alarm_after_s: float = 0.0
    """How long a warning may last, unacknowledged, before it becomes an alarm; 0: for ever."""
    lasted_s: float = 0.0
    """How long it has already lasted, so that a late check doesn't restart the delay."""

    @property
    def key(self) -> str:
        """Identifies the problem, however its wording changes."""
        return f"{self.code} {self.subject}".rstrip()
