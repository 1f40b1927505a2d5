"""What can be reported: one signal for each thing that is wrong now."""

from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from flightmode.alert.availability_periods import ServiceLevel
from flightmode.errors import AgentsSilent
from flightmode.health import finding_codes as lacks
from flightmode.model.cluster.old_sentences import parse_service_level, says_customers_are_fine

CUSTOMERS_UNAFFECTED: Final = "Your customers notice nothing."

ATTENTION: Final = "Something needs your attention."
"""Replaces the claim that customers are fine, while they are hurt or that is unknown."""
_OUTAGES: Final = frozenset(
    each.code
    for each in (
        lacks.NobodyServes,
        lacks.PrimaryLost,
        lacks.StatementsFail,
        lacks.ClientsTurnedAway,
        lacks.ProxySilent,
        lacks.SiteDown,
        lacks.WritesFail,
        AgentsSilent,
    )
)
"""These codes mark an outage in a book that an older version wrote, without `AlertSignal.hurts`."""


class AlertLevel(StrEnum):
    """How loud a signal is."""

    NEWS = "news"
    """For the daily digest: a failover that worked."""
    WARNING = "warning"
    """A quiet message: nothing is lost yet, and a person should act within days."""
    ALARM = "alarm"
    """Repeated until a person acknowledges it, then sent to the next person."""


LOUDNESS: Final = {AlertLevel.NEWS: 0, AlertLevel.WARNING: 1, AlertLevel.ALARM: 2}


@dataclass(frozen=True, slots=True)
class AlertSignal:
    """Something that is wrong now."""

    code: str
    """Like FM602: one code, one alert, one page of the runbook."""
    subject: str
    """The node or thing that it is about; empty: the whole cluster."""
    level: AlertLevel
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
    """How long a warning may last, unacknowledged, before it rings at any hour; 0: it is not that urgent."""
    lasted_s: float = 0.0
    """How long it has already lasted, so that a late check doesn't restart the delay."""
    hurts: bool = False
    """Whether it stands for an outage: all that hurts customers now."""
    causes: tuple[str, ...] = ()
    """The further causes of an outage."""
    codes: tuple[str, ...] = ()
    """The codes of the further findings that hurt."""
    since_wall_s: float | None = None
    """Since when it holds, if its rule knows that."""
    hurts_at_wall_s: float | None = None
    """When it will hurt if nobody acts.  It is in the past if the damage already grows."""
    chosen: bool = False
    """Whether the user may want it for good.  Such a warning is sent once, and never escalates."""
    reassures: bool | None = None
    """Whether `customers` says that they are fine.  None in the record of an older version."""
    got: ServiceLevel | None = None
    """What `customers` says of an outage.  None in the record of an older version."""

    @property
    def is_reassuring(self) -> bool:
        """Whether it says that customers are fine."""
        return says_customers_are_fine(self.customers, self.reassures)

    @property
    def service_level(self) -> ServiceLevel:
        """What customers get in this outage."""
        return self.got or ServiceLevel(parse_service_level(self.customers))

    @property
    def is_outage(self) -> bool:
        return self.hurts or (self.code in _OUTAGES and self.level is AlertLevel.ALARM)

    @property
    def problem_key(self) -> str:
        """Like `key`, but the same for all causes of an outage."""
        return "outage" if self.is_outage else self.key

    @property
    def key(self) -> str:
        """Identifies the problem, however its wording changes."""
        return f"{self.code} {self.subject}".rstrip()
