"""What a channel promises."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Protocol

RINGS_S: Final = 10800
"""How long a message may ring by itself: three hours, Pushover's longest."""


@dataclass(frozen=True, slots=True)
class Note:
    """One message to one person."""

    title: str
    body: str
    loud: bool = False
    """It should wake somebody."""
    question: str = ""
    """The id that an acknowledgement names; empty: there is nothing to acknowledge."""
    link: str = ""
    """Where it can be acknowledged with a browser, for channels without a button."""


class Channel(Protocol):
    """One address of a person."""

    @property
    def label(self) -> str:
        """What it is, without any token: for logs and for people."""

    async def send(self, note: Note) -> str:
        """Deliver it, and return the receipt that `answers` needs; empty: it needs none.

        Raises NotDelivered.  May be repeated: then the person gets it twice.
        """

    async def answers(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        """The ids that were acknowledged, of those pairs of an id and its receipt.

        An id may be returned again and again.  Raises NotDelivered.  Without buttons: nothing.
        """

    async def hush(self, receipt: str) -> None:
        """Stop the message of that receipt from ringing.  Raises NotDelivered.  May be repeated."""

    async def close(self) -> None:
        """Give its connections back."""
