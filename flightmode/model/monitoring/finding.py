"""A finding: what one rule says about one thing."""

from dataclasses import dataclass
from enum import StrEnum


class Level(StrEnum):
    """How much a finding matters.  A cluster without an alarm or a warning is green."""

    ALARM = "alarm"
    """Customers are affected now, or would be as soon as one more thing fails."""
    WARNING = "warning"
    """It costs something later, or with the next failure."""
    NEWS = "news"
    """Nobody here can fix it.  It stops a flight, and the daily digest names it."""
    DOUBT = "doubt"
    """It only stops a flight: it is unknown, or it often heals by itself."""
    NOTE = "note"
    """Advice, which people get once."""
    OK = "ok"
    """Evidence that all is well, for `preflight`."""


@dataclass(frozen=True, slots=True)
class Finding:
    """What one rule says about one thing.

    The API describes it with `FindingStatus`, because /status sends only some of these fields.
    """

    code: str
    """Stable; `flightmode explain` describes each.  Empty if only `preflight` or `check` shows the finding."""
    level: str = Level.WARNING
    """A `Level`, or a word of a newer release."""
    what: str = ""
    """A sentence for a person."""
    remedy: str = "flightmode status"
    """The command to type next."""
    node: str | None = None
    """Which node it is about, and where the command is typed; None: the whole cluster."""
    hurts: bool = False
    """Whether it is evidence that customers are hurt now."""
    blinds: bool = False
    """Whether it leaves unknown what some customers get."""
    since_wall_s: float | None = None
    """Since when it holds, if the rule knows that."""
    hurts_at_wall_s: float | None = None
    """When it will hurt if nobody acts.  That is in the past if the damage already grows."""
    can_wait: bool = False
    """Whether it hurts only after the landing, so that it does not stop the flight."""
    pending: bool = False
    """Whether only waiting helps."""
    known_by_wall_s: float | None = None
    subject: str = ""
    """The job, person or other thing that it is about.  Each has an alert of its own."""
    customers: str = ""
    """What customers notice, as a sentence.  Empty: nothing."""
    after_s: float = 0.0
    """How long it must last before anybody is told."""
    silent_machine: str | None = None
    """The machine whose silence explains it.  People get one finding for all with the same one."""
    heavy_traffic: str = ""
    """A sentence that names the heavy client or page of `what`.  The record keeps it, and not `what`."""
    heavy_statement: str = ""
    """A sentence that names the heavy statement of `what`, without its values.  The record keeps it too."""

    @property
    def is_concern(self) -> bool:
        """Whether it keeps the cluster from being green."""
        return self.level not in (Level.NEWS, Level.DOUBT, Level.NOTE, Level.OK)


PUBLIC_KEYS = (
    "level",
    "code",
    "what",
    "remedy",
    "node",
    "hurts",
    "blinds",
    "since_wall_s",
    "hurts_at_wall_s",
    "silent_machine",
)
"""What `status --json` shows of a finding."""
