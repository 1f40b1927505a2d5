"""Rations the messages to an ntfy server, so that a new alarm always gets through.  Pure.

ntfy.sh takes 250 messages a day from one sender, counted from midnight UTC.  Any ntfy server takes
60 requests at once by default, and then one each 5 s.  The count is in the alert book, so it moves
with the duty.  It covers all nodes together, because they may share an account or an IP address.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum
from typing import Final

from flightmode.model.text.time_units import DAY_S

_BURST: Final = 30
"""Half of the requests that ntfy takes at once.  The other half is for new alarms."""
_DRAINS_S: Final = 15.0
"""After a burst, messages get a third of ntfy's rate.  Polls take up to half of it."""


class MessageUrgency(IntEnum):
    """How much it matters that a message leaves now.  The lowest value leaves first."""

    NEW_ALARM = 0
    RESOLVED = 1
    EARLY = 2
    """A warning, or one of the first repeats of an alarm."""
    LATE = 3
    """A later repeat, or a message about an alarm that keeps coming back."""


@dataclass(frozen=True, slots=True)
class MessageUsage:
    """The messages that one server has taken."""

    server: str
    wall_s: float = 0.0
    """When it took the last one."""
    today: int = 0
    """How many it took on that day."""
    burst: float = 0.0
    """How many it took shortly before.  The number falls by one each `_DRAINS_S`."""

    def counts_at_time(self, wall_s: float) -> "MessageUsage":
        """Return the counts as of that time."""
        today = self.today if wall_s // DAY_S == self.wall_s // DAY_S else 0
        # abs: a clock that was set back must not hold messages until it has caught up.
        burst = max(self.burst - abs(wall_s - self.wall_s) / _DRAINS_S, 0.0)
        return MessageUsage(self.server, wall_s, today, burst)


def is_within_budget(spent: Iterable[MessageUsage], server: str, urgency: MessageUrgency, wall_s: float) -> bool:
    """Whether such a message may go to that server now.  A new alarm always may."""
    if urgency is MessageUrgency.NEW_ALARM:
        return True
    now = _server_usage(spent, server).counts_at_time(wall_s)
    return now.burst < _BURST and now.today < _daily_message_limit(urgency, wall_s)


def _daily_message_limit(urgency: MessageUrgency, wall_s: float) -> float:
    """Return the day's count at which such messages stop.

    For late repeats it grows through the day, so that a bad night doesn't silence the evening.
    """
    if urgency is MessageUrgency.LATE:
        return 100 + 70 * (wall_s % DAY_S) / DAY_S
    return 190 if urgency is MessageUrgency.EARLY else 220


def charge_message(spent: tuple[MessageUsage, ...], server: str, wall_s: float) -> tuple[MessageUsage, ...]:
    """Count one message to that server."""
    now = _server_usage(spent, server).counts_at_time(wall_s)
    others = (each for each in spent if each.server != server)
    return (*others, MessageUsage(server, wall_s, now.today + 1, now.burst + 1))


def merge_usage(mine: tuple[MessageUsage, ...], theirs: tuple[MessageUsage, ...]) -> tuple[MessageUsage, ...]:
    """Merge two copies of the counts, by taking the higher ones."""
    found = {each.server: each for each in mine}
    for each in theirs:
        known = found.get(each.server, each)
        wall_s = max(known.wall_s, each.wall_s)
        one, other = known.counts_at_time(wall_s), each.counts_at_time(wall_s)
        today, burst = max(one.today, other.today), max(one.burst, other.burst)
        found[each.server] = MessageUsage(each.server, wall_s, today, burst)
    return tuple(found.values())


def _server_usage(spent: Iterable[MessageUsage], server: str) -> MessageUsage:
    return next((each for each in spent if each.server == server), MessageUsage(server))
