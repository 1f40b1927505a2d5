"""The interface of a notification channel."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Protocol

RINGS_S: Final = 10800
"""How long a message may ring by itself: three hours, Pushover's longest."""


@dataclass(frozen=True, slots=True)
class Notification:
    """One message to one person."""

    title: str
    body: str
    loud: bool = False
    """Whether it should wake the person."""
    question: str = ""
    """The ID to acknowledge.  Empty if the message needs no acknowledgement."""
    link: str = ""
    """A URL that acknowledges it in a browser, for channels without a button."""


class NotificationChannel(Protocol):
    """One address of a person."""

    @property
    def label(self) -> str:
        """A description without any token, for logs and for people."""

    async def send(self, note: Notification) -> str:
        """Deliver a note, and return the receipt that `fetch_acks` needs (empty if it needs none).

        Raises NotDelivered.  A repeated call delivers the note twice.
        """

    async def probe(self) -> None:
        """Show that this machine reaches the provider, without a message.  Raises NotDelivered."""

    async def fetch_acks(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        """Return the IDs that were acknowledged, among these pairs of ID and receipt.

        An ID may be returned repeatedly.  A channel without buttons returns none.
        Raises NotDelivered.
        """

    async def stop_ringing(self, receipt: str) -> None:
        """Stop the message of that receipt from ringing.  Raises NotDelivered.  May be repeated."""

    async def close(self) -> None:
        """Close the channel's connections."""
