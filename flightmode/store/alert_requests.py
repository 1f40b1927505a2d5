"""Defines the requests that people make to the duty `alerts`, and the names under which alerting stores its state.

The API writes a request, and the steward reads it in its next round.  Each kind of request has its
own key in etcd, so that one kind never overwrites another.
"""

from dataclasses import dataclass, replace
from typing import Final

# Names in etcd.
ALERTS_DUTY: Final = "alerts"
"""The duty whose report is the alert book, and whose request is an `Acknowledgement`."""
TEST_REQUEST: Final = "alert-test"
"""The request that holds a `ReachTest`."""
FLIGHT_REQUEST: Final = "flight"
"""The request that holds an `OwnerFlight`."""
DEPENDENCIES_DUTY: Final = "dependencies"
"""The duty that checks the services in [dependencies]."""

# Files in the steward's state directory, which the steward shares with the API of its node.
BOOK_COPY_FILE: Final = "alerts.json"
"""The steward's copy of the alert book, for use while etcd is unavailable."""
OFFLINE_ACK_FILE: Final = "acknowledged.json"
"""The acknowledgements that the API received while etcd was unavailable."""
SENDER_ALIVE_FILE: Final = "looks"
"""The steward touches this file while it checks for alerts and can deliver them."""

_KEEP_EARLIER_ACKS_S: Final = 600.0
"""How long an acknowledgement is carried along in later ones, in case the steward has not read it."""


@dataclass(frozen=True, slots=True)
class AckEntry:
    """One person's acknowledgement of one alert."""

    alert: str
    by: str
    wall_s: float


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """States that a person is handling an alert, so that nobody else has to be called."""

    alert: str
    """The alert's ID, code or key."""
    by: str
    wall_s: float
    earlier: tuple[AckEntry, ...] = ()
    """The other acknowledgements of the last minutes.  All share one key, and the steward may not
    have read them yet."""

    def merge_with_previous(self, previous: Acknowledgement | None) -> Acknowledgement:
        """Return this acknowledgement together with the recent ones from the record that it replaces."""
        if previous is None:
            return self
        recent = tuple(entry for entry in previous.all_entries if self.wall_s - entry.wall_s < _KEEP_EARLIER_ACKS_S)
        return replace(self, earlier=recent)

    @property
    def all_entries(self) -> tuple[AckEntry, ...]:
        """All acknowledgements in this record, oldest first."""
        return (*self.earlier, AckEntry(self.alert, self.by, self.wall_s))


@dataclass(frozen=True, slots=True)
class ReachTest:
    """A request for a test alarm, which every person receives and must acknowledge."""

    id: str
    wall_s: float


@dataclass(frozen=True, slots=True)
class OwnerFlight:
    """A period during which the owner can't be reached."""

    began_wall_s: float
    until_wall_s: float
    by: str
    landed_wall_s: float | None = None

    def is_flying(self, wall_s: float) -> bool:
        """Whether the owner is flying.  A flight lasts until the landing, even if that is late."""
        return self.landed_wall_s is None and wall_s >= self.began_wall_s
