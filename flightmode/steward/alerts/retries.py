"""Decides when an address that did not take a message is tried again."""

from copy import copy
from dataclasses import dataclass, field
from typing import Final

from flightmode.errors import NotDelivered
from flightmode.model.text.time_units import DAY_S

_REFUSED_S: Final = 60.0
"""The wait after the first refusal of a message.  It doubles with each further one."""
_SLOWEST_S: Final = 600.0
_REFUSALS: Final = 8
_MOST_REFUSED: Final = 1000
"""How many refused messages an address remembers.  A forgotten one is just tried again."""
_BAD_TEXT: Final = (400, 413)
"""After `_REFUSALS` of these, a message is given up.  Other refusals end without any change to the
message: a web server may answer 404 for as long as the ntfy behind it is down."""
_QUOTA_S: Final = 600.0
"""How often a server is tried whose daily limit is reached.  The owner may raise the limit."""


@dataclass(frozen=True, slots=True)
class RetryBackoff:
    """A pause after a failure."""

    since_s: float
    for_s: float
    failure: NotDelivered
    count: int = 1
    """How many attempts have failed in a row."""

    def __post_init__(self) -> None:
        # A copy has no traceback.  The frames of one hold earlier failures, and theirs hold still earlier ones.
        object.__setattr__(self, "failure", copy(self.failure))

    def is_active(self, wall_s: float) -> bool:
        """Whether the wait still lasts.  It ends if the clock was set back to before its start."""
        return 0 <= wall_s - self.since_s < self.for_s


@dataclass(slots=True)
class AddressRetries:
    """The failures of one address.

    A provider's request to wait holds for all messages.  A refusal holds only for the refused one,
    so that a new alarm is tried at once.
    """

    _busy: RetryBackoff | None = None
    _refused: dict[str, RetryBackoff] = field(default_factory=dict)

    def blocking_failure(self, subject: str, wall_s: float) -> NotDelivered | None:
        """Return the failure because of which this message must not be tried now, if any."""
        refused = self._refused.get(subject)
        if refused is not None:
            is_given_up = refused.count >= _REFUSALS and refused.failure.status in _BAD_TEXT
            if is_given_up or refused.is_active(wall_s):
                return refused.failure
        return self._busy.failure if self._busy is not None and self._busy.is_active(wall_s) else None

    def record_failure(self, subject: str, failure: NotDelivered, wall_s: float) -> None:
        """Record that the address did not take this message."""
        if failure.refused:
            before = self._refused.pop(subject).count if subject in self._refused else 0
            for_s = min(_REFUSED_S * 2 ** min(before, _REFUSALS), _SLOWEST_S)
            self._refused[subject] = RetryBackoff(wall_s, for_s, failure, before + 1)
            if len(self._refused) > _MOST_REFUSED:
                del self._refused[next(iter(self._refused))]
        # ntfy begins a new day at midnight UTC.
        wait_s = min(_QUOTA_S, DAY_S - wall_s % DAY_S + 1) if failure.daily else failure.wait_s
        self._busy = RetryBackoff(wall_s, wait_s, failure)

    def record_success(self) -> None:
        """Record that the address took a message.  It may have been repaired, so try all again."""
        self._refused.clear()
