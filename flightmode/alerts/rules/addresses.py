"""Tracks the state of people's addresses: which ones fail, when to retry them, and how much they accept.

The file has four parts, in this order:

- `DeliveryFailure` records a person whose first address did not accept the last message.
- `BrokenButton` records an address that delivers alarms, but can't acknowledge them.
- `MessageUsage` limits the rate of messages to an ntfy server, so that a new alarm always gets through.
- `AddressRetries` decides when an address is tried again after a failure.

The first three are stored in the alert book, so they move with the duty.  The last is kept in memory.
"""

from collections.abc import Iterable, Iterator, Mapping
from copy import copy
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import Final

from flightmode.errors import ButtonBroken, NotDelivered, PersonUnreached
from flightmode.health.finding import Finding, warn
from flightmode.model.text.time_units import DAY_S

_WARN_AFTER_S: Final = 600.0
"""A provider with a brief outage has accepted the message by then."""

_MAX_BURST: Final = 30
"""Half of the requests that ntfy accepts at once.  The other half is reserved for new alarms."""
_BURST_DRAIN_S: Final = 15.0
"""After a burst, messages get a third of ntfy's rate.  Polls take up to half of it."""

_FIRST_BACKOFF_S: Final = 60.0
"""The wait after the first refusal of a message.  It doubles with each further refusal."""
_MAX_BACKOFF_S: Final = 600.0
_MAX_REFUSALS: Final = 8
_MAX_REMEMBERED_MESSAGES: Final = 1000
"""How many refused messages an address remembers.  A forgotten one is simply tried again."""
_BAD_MESSAGE_STATUSES: Final = (400, 413)
"""A message is given up after `_MAX_REFUSALS` of these.  Other refusals can end without a change to
the message: a web server may answer 404 for as long as the ntfy behind it is down."""
_QUOTA_RETRY_S: Final = 600.0
"""How often a server is tried once its daily limit is reached, because the owner may raise the limit."""


@dataclass(frozen=True, slots=True)
class DeliveryFailure:
    """A person whose first address did not accept the last message."""

    person: str
    since_wall_s: float
    why: str
    """The error.  Empty if the first address worked."""
    by: str = ""
    """The channel that accepted the message instead.  Empty if none did."""
    sure: bool = False
    """Whether the address is at fault, and not one node's network: a provider refused the message,
    or another address or another node has confirmed the failure."""
    node: str = ""
    """The node that tried last."""
    fallback_wall_s: float = 0.0
    """When the last fallback address began to fail too.  0 if none has ever accepted a message."""
    repeated_wall_s: float = 0.0
    """When the failure last recurred.  0 after the first failure."""

    @property
    def is_total(self) -> bool:
        """Whether all of the person's addresses fail, and not only from one node."""
        return self.sure and not self.by

    @property
    def total_since_wall_s(self) -> float:
        """Since when all addresses have failed.  The first one may have failed for much longer."""
        return max(self.since_wall_s, self.fallback_wall_s)


def update_delivery_failures(
    failures: tuple[DeliveryFailure, ...], attempts: Iterable[DeliveryFailure], node: str
) -> tuple[DeliveryFailure, ...]:
    """Update the recorded failures with the result of the last attempt by `node` for each person.

    A failure that continues keeps its start time.
    """
    failure_by_person = {failure.person: failure for failure in failures}
    for attempt in attempts:
        previous = failure_by_person.get(attempt.person)
        if not attempt.why:
            failure_by_person.pop(attempt.person, None)
        elif previous is None:
            failure_by_person[attempt.person] = replace(attempt, node=node)
        else:
            has_lost_fallback = bool(previous.by) and not attempt.by
            failure_by_person[attempt.person] = replace(
                attempt,
                since_wall_s=previous.since_wall_s,
                # A failure from a second node rules out the first node's network.
                sure=attempt.sure or previous.sure or previous.node != node,
                node=node,
                fallback_wall_s=attempt.since_wall_s if has_lost_fallback else previous.fallback_wall_s,
                repeated_wall_s=attempt.since_wall_s,
            )
    return tuple(failure_by_person.values())


def unreached_people(failures: Iterable[DeliveryFailure]) -> dict[str, str]:
    """Return the people whose addresses all failed, each with the error."""
    return {failure.person: failure.why for failure in failures if not failure.by}


def surely_unreachable_people(failures: Iterable[DeliveryFailure]) -> frozenset[str]:
    """Return the people whose addresses all failed, and not only from one node."""
    return frozenset(failure.person for failure in failures if failure.is_total)


def check_addresses(failures: Iterable[DeliveryFailure], names: Mapping[str, str]) -> Iterator[Finding]:
    """Yield a warning for each person with a failing address.  `names` has the display names."""
    for failure in failures:
        if failure.person not in names or not failure.sure:
            continue
        name = names[failure.person]
        problem = f"{name} can only be reached by {failure.by}" if failure.by else f"{name} can't be reached"
        yield warn(PersonUnreached, f"{problem}: {failure.why}.", subject=failure.person, after_s=_WARN_AFTER_S)


@dataclass(frozen=True, slots=True)
class BrokenButton:
    """An address whose service delivers alarms, but refuses to accept or report acknowledgements."""

    person: str
    address: int
    """The index of the person's address."""
    why: str
    mark: str = ""
    """The fingerprint of the person's addresses, because the fault says nothing about new ones."""


def check_buttons(buttons: Iterable[BrokenButton], names: Mapping[str, str]) -> Iterator[Finding]:
    """Yield one warning for each person with a broken button.  `names` has the display names."""
    error_by_person = {button.person: button.why for button in buttons}
    for person, error in error_by_person.items():
        if person in names:
            headline = f"{names[person]}'s button can't acknowledge alarms."
            yield warn(ButtonBroken, f"{error}.", subject=person, customers=headline)


class MessageUrgency(IntEnum):
    """The priority of a message under a rate limit.  The lowest value is sent first."""

    NEW_ALARM = 0
    RESOLVED = 1
    EARLY = 2
    """A warning, or one of the first repeats of an alarm."""
    LATE = 3
    """A later repeat, or a message about a flapping alarm."""


@dataclass(frozen=True, slots=True)
class MessageUsage:
    """The number of messages that one ntfy server has accepted.

    ntfy.sh accepts 250 messages a day from one sender, counted from midnight UTC.  By default, any
    ntfy server accepts 60 requests at once, and then one every 5 s.  The counts cover all nodes
    together, because they may share an account or an IP address.
    """

    server: str
    wall_s: float = 0.0
    """When it accepted the last message."""
    today: int = 0
    """How many it accepted on that day."""
    burst: float = 0.0
    """How many it accepted shortly before.  The number falls by one every `_BURST_DRAIN_S`."""

    def counts_at_time(self, wall_s: float) -> MessageUsage:
        """Return the counts as of that time."""
        is_same_day = wall_s // DAY_S == self.wall_s // DAY_S
        today = self.today if is_same_day else 0
        # A clock that was set back must not block messages until it has caught up.
        elapsed_s = abs(wall_s - self.wall_s)
        burst = max(self.burst - elapsed_s / _BURST_DRAIN_S, 0.0)
        return MessageUsage(self.server, wall_s, today, burst)


def is_within_budget(usages: Iterable[MessageUsage], server: str, urgency: MessageUrgency, wall_s: float) -> bool:
    """Whether a message of that urgency may be sent to the server now.  A new alarm always may."""
    if urgency is MessageUrgency.NEW_ALARM:
        return True
    usage = _current_usage(usages, server, wall_s)
    return usage.burst < _MAX_BURST and usage.today < _daily_message_limit(urgency, wall_s)


def charge_message(usages: tuple[MessageUsage, ...], server: str, wall_s: float) -> tuple[MessageUsage, ...]:
    """Count one message to the server."""
    current = _current_usage(usages, server, wall_s)
    other_servers = [usage for usage in usages if usage.server != server]
    return (*other_servers, MessageUsage(server, wall_s, current.today + 1, current.burst + 1))


def merge_usage(mine: tuple[MessageUsage, ...], theirs: tuple[MessageUsage, ...]) -> tuple[MessageUsage, ...]:
    """Merge two copies of the counts by taking the higher ones."""
    usage_by_server = {usage.server: usage for usage in mine}
    for their_usage in theirs:
        server = their_usage.server
        my_usage = usage_by_server.get(server, their_usage)
        wall_s = max(my_usage.wall_s, their_usage.wall_s)
        my_counts = my_usage.counts_at_time(wall_s)
        their_counts = their_usage.counts_at_time(wall_s)
        today = max(my_counts.today, their_counts.today)
        burst = max(my_counts.burst, their_counts.burst)
        usage_by_server[server] = MessageUsage(server, wall_s, today, burst)
    return tuple(usage_by_server.values())


def _current_usage(usages: Iterable[MessageUsage], server: str, wall_s: float) -> MessageUsage:
    recorded = next((usage for usage in usages if usage.server == server), MessageUsage(server))
    return recorded.counts_at_time(wall_s)


def _daily_message_limit(urgency: MessageUrgency, wall_s: float) -> float:
    """Return the daily count at which messages of that urgency stop."""
    if urgency is MessageUrgency.LATE:
        # This limit grows through the day, so that a bad night does not use up the evening's share.
        return 100 + 70 * (wall_s % DAY_S) / DAY_S
    if urgency is MessageUrgency.EARLY:
        return 190
    return 220


@dataclass(frozen=True, slots=True)
class RetryBackoff:
    """The wait after a failure."""

    since_s: float
    for_s: float
    failure: NotDelivered
    count: int = 1
    """How many attempts have failed in a row."""

    def __post_init__(self) -> None:
        # A copy has no traceback.  A traceback's frames would keep the whole chain of earlier failures in memory.
        object.__setattr__(self, "failure", copy(self.failure))

    def is_active(self, wall_s: float) -> bool:
        """Whether the wait still lasts.  It ends if the clock was set back to before its start."""
        return 0 <= wall_s - self.since_s < self.for_s


@dataclass(slots=True)
class AddressRetries:
    """The backoff state of one address.

    A provider's request to wait applies to all messages.  A refusal applies only to the refused
    message, so that a new alarm is tried at once.
    """

    _address_backoff: RetryBackoff | None = None
    _message_backoffs: dict[str, RetryBackoff] = field(default_factory=dict)
    """By the subject of the refused message, with the oldest refusal first."""

    def blocking_failure(self, subject: str, wall_s: float) -> NotDelivered | None:
        """Return the failure that forbids trying this message now, or None if it may be tried."""
        backoff = self._message_backoffs.get(subject)
        if backoff is not None:
            is_given_up = backoff.count >= _MAX_REFUSALS and backoff.failure.status in _BAD_MESSAGE_STATUSES
            if is_given_up or backoff.is_active(wall_s):
                return backoff.failure
        if self._address_backoff is not None and self._address_backoff.is_active(wall_s):
            return self._address_backoff.failure
        return None

    def record_failure(self, subject: str, failure: NotDelivered, wall_s: float) -> None:
        """Record that the address did not accept this message."""
        if failure.refused:
            self._record_refusal(subject, failure, wall_s)
        wait_s = failure.wait_s
        if failure.daily:
            # ntfy resets its daily limit at midnight UTC.
            until_reset_s = DAY_S - wall_s % DAY_S + 1
            wait_s = min(_QUOTA_RETRY_S, until_reset_s)
        self._address_backoff = RetryBackoff(wall_s, wait_s, failure)

    def record_success(self) -> None:
        """Record that the address accepted a message.  It may have been repaired, so refused ones are retried."""
        self._message_backoffs.clear()

    def _record_refusal(self, subject: str, failure: NotDelivered, wall_s: float) -> None:
        previous = self._message_backoffs.pop(subject, None)
        earlier_refusals = 0 if previous is None else previous.count
        wait_s = min(_FIRST_BACKOFF_S * 2 ** min(earlier_refusals, _MAX_REFUSALS), _MAX_BACKOFF_S)
        self._message_backoffs[subject] = RetryBackoff(wall_s, wait_s, failure, earlier_refusals + 1)
        if len(self._message_backoffs) > _MAX_REMEMBERED_MESSAGES:
            oldest_subject = next(iter(self._message_backoffs))
            del self._message_backoffs[oldest_subject]
