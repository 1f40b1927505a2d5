"""Cancels alarms that keep ringing on a phone.

An alarm stops when somebody acknowledges it, when it is over, or when a newer message replaces it.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog

from flightmode.alert.alert_book import AlertBook, SentMessage
from flightmode.errors import NotDelivered
from flightmode.notify.port import RINGS_S, NotificationChannel

_log = structlog.get_logger("steward.hushing")

_AGAIN_S: Final = 60.0
"""A provider that does not answer must not delay each look."""


@dataclass(slots=True)
class AlarmSilencer:
    """Tracks the ringing messages of one steward.

    Its successor cancels them again, which is harmless.
    """

    _loud: set[SentMessage] = field(default_factory=set)
    """The messages that may ring.  The book keeps only the newest one for each address."""
    _quiet: set[SentMessage] = field(default_factory=set)
    _failed_s: float = -1e18

    def track_ringing(self, book: AlertBook) -> None:
        """Remember the book's messages that may ring."""
        self._loud |= {each for alert in book.alerts for each in alert.sent if each.receipt}

    async def cancel_ringing(
        self, book: AlertBook, channels: Mapping[str, Sequence[NotificationChannel]], wall_s: float
    ) -> None:
        """Cancel all ringing messages, except those that still wait for an acknowledgement."""
        self.track_ringing(book)
        self._loud = {each for each in self._loud if wall_s - each.wall_s < RINGS_S}
        self._quiet &= self._loud
        if 0 <= wall_s - self._failed_s < _AGAIN_S:
            return
        for each in sorted(self._loud - self._quiet - _unacknowledged_messages(book), key=lambda one: one.wall_s):
            theirs = channels.get(each.person, ())
            try:
                if each.address < len(theirs):
                    await theirs[each.address].stop_ringing(each.receipt)
            except NotDelivered as failure:
                _log.warning("an alarm may keep ringing", person=each.person, why=failure.message)
                if not failure.refused:
                    self._failed_s = wall_s
                    return
            self._quiet.add(each)


def _unacknowledged_messages(book: AlertBook) -> set[SentMessage]:
    """Return the newest message to each address, for each open alarm that is not acknowledged."""
    newest = {
        (alert.id, each.person, each.address): each
        for alert in book.alerts
        if alert.is_open and alert.acknowledged_by is None
        for each in alert.sent
        if not each.cleared
    }
    return set(newest.values())
