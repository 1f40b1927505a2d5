"""People's requests to the duty `alerts`; each has its own key in etcd."""

from dataclasses import dataclass, replace
from typing import Final

DUTY: Final = "alerts"
COPY: Final = "alerts.json"
"""The alert book in the steward's own directory, for when etcd does not answer …"""
ANSWER: Final = "acknowledged.json"
"""… and what somebody has acknowledged meanwhile."""
LOOKS: Final = "looks"
"""A file that the steward touches while it looks for alerts and can deliver them."""
_UNSEEN_S: Final = 600.0
TEST: Final = "alert-test"
FLIGHT: Final = "flight"
SERVICES: Final = "dependencies"
"""The duty that asks the services of [dependencies]."""


@dataclass(frozen=True, slots=True)
class Answer:
    """One of them, among others."""

    alert: str
    by: str
    wall_s: float


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """A person has an alert in hand: nobody else has to be called."""

    alert: str
    """Its id, code or key."""
    by: str
    wall_s: float
    earlier: tuple[Answer, ...] = ()
    """Others of the last minutes, which the steward may not have seen yet."""

    def after(self, before: "Acknowledgement | None") -> "Acknowledgement":
        """This one, in the place of the one before."""
        if before is None:
            return self
        fresh = (each for each in before.every if self.wall_s - each.wall_s < _UNSEEN_S)
        return replace(self, earlier=tuple(fresh))

    @property
    def every(self) -> tuple[Answer, ...]:
        """In the order in which they were given."""
        return (*self.earlier, Answer(self.alert, self.by, self.wall_s))


@dataclass(frozen=True, slots=True)
class ReachTest:
    """Everybody gets an alarm that has to be acknowledged, and that means nothing."""

    id: str
    wall_s: float


@dataclass(frozen=True, slots=True)
class Flight:
    """The owner is out of reach between these two moments."""

    began_wall_s: float
    until_wall_s: float
    by: str
    landed_wall_s: float | None = None

    def flying(self, wall_s: float) -> bool:
        """Until the owner lands; a late one still flies."""
        return self.landed_wall_s is None and wall_s >= self.began_wall_s
