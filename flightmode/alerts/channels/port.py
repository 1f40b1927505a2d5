"""Defines the interface of a notification channel, and the helpers that its implementations share.

A channel stands for one address of a person.  An address may name several chats, groups or topics,
each of which gets every message (`MultiTargetChannel`, `call_all_targets`).  Every provider limits
the length of a message, so the channels shorten theirs with `truncate_middle`.
"""

from bisect import bisect_right
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

import structlog

from flightmode.errors import NotDelivered

_log = structlog.get_logger("notify")

RINGS_S: Final = 10800
"""How long a message may keep ringing by itself: three hours, which is Pushover's maximum."""
GAP: Final = " […]"
"""Marks the place where a text was shortened."""
_RECEIPT_SEPARATOR: Final = "|"


@dataclass(frozen=True, slots=True)
class Notification:
    """One message to one person."""

    title: str
    body: str
    loud: bool = False
    """Whether it should wake the person."""
    question: str = ""
    """The acknowledgement ID that the button sends back.  Empty if the message needs no acknowledgement."""
    link: str = ""
    """A URL that acknowledges it in a browser, for channels without a button."""


class NotificationChannel(Protocol):
    """One address of a person."""

    @property
    def label(self) -> str:
        """A description without any token, for logs and for people."""

    async def send(self, note: Notification) -> str:
        """Deliver a note, and return the receipt that `fetch_acks` needs (empty if it needs none).

        Raises NotDelivered.  This is not idempotent: a repeated call delivers the note twice.
        """

    async def probe(self) -> None:
        """Check that this machine can reach the provider, without sending a message.  Raises NotDelivered."""

    async def fetch_acks(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        """Return the IDs that were acknowledged, among these pairs of acknowledgement ID and receipt.

        An ID may be returned repeatedly.  A channel without buttons returns none.  Raises NotDelivered.
        """

    async def stop_ringing(self, receipt: str) -> None:
        """Stop the message with that receipt from ringing.  This is idempotent.  Raises NotDelivered."""

    async def close(self) -> None:
        """Close the channel's connections."""


class MultiTargetChannel:
    """The `NotificationChannel` for an address with several targets.  A call fails only if all targets fail."""

    def __init__(self, targets: Sequence[NotificationChannel]) -> None:
        self._targets = targets

    @property
    def label(self) -> str:
        return f"{self._targets[0].label} ({len(self._targets)} targets)"

    async def send(self, note: Notification) -> str:
        """Deliver the note to all targets, and return their receipts joined into one."""
        receipts = await call_all_targets(self._targets, lambda _, target: target.send(note))
        return _RECEIPT_SEPARATOR.join(receipts.get(index, "") for index in range(len(self._targets)))

    async def probe(self) -> None:
        await call_all_targets(self._targets, lambda _, target: target.probe())

    async def fetch_acks(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        async def fetch(index: int, target: NotificationChannel) -> Sequence[str]:
            target_receipts = [(ack_id, _receipt_for_target(joined, index)) for ack_id, joined in receipts]
            return await target.fetch_acks(target_receipts)

        ack_ids_by_target = await call_all_targets(self._targets, fetch)
        acknowledged: list[str] = []
        for ack_ids in ack_ids_by_target.values():
            acknowledged += ack_ids
        return acknowledged

    async def stop_ringing(self, receipt: str) -> None:
        async def stop(index: int, target: NotificationChannel) -> None:
            target_receipt = _receipt_for_target(receipt, index)
            if target_receipt:
                await target.stop_ringing(target_receipt)

        await call_all_targets(self._targets, stop)

    async def close(self) -> None:
        for target in self._targets:
            await target.close()


def _receipt_for_target(joined_receipt: str, index: int) -> str:
    """Return one target's receipt.  An older release has stored only that of the first target."""
    receipts = joined_receipt.split(_RECEIPT_SEPARATOR)
    return receipts[index] if index < len(receipts) else ""


async def call_all_targets[Target, Result](
    targets: Sequence[Target], call: Callable[[int, Target], Awaitable[Result]]
) -> dict[int, Result]:
    """Call each target in turn, and return the results by index.  Raises NotDelivered if all of them fail."""
    results: dict[int, Result] = {}
    failures: dict[int, NotDelivered] = {}
    for index, target in enumerate(targets):
        try:
            results[index] = await call(index, target)
        except NotDelivered as error:
            failures[index] = error
    if not results:
        raise failures[0]
    for index, failure in failures.items():
        _log.warning("a target of an address fails", target=index + 1, why=failure.message)
    return results


def truncate_middle(text: str, limit: int, size: Callable[[str], int] = len) -> str:
    """Cut out the middle of a text, so that its `size` is at most `limit`.

    The last lines stay whole, because they contain the command to run and the way to acknowledge.
    They get up to two thirds of the limit.  The cut never splits a character.
    """
    if size(text) <= limit:
        return text

    # Move whole lines from the end of the head to the tail, for as long as they fit.
    head = text
    tail = ""
    while "\n" in head:
        shorter_head, _, last_line = head.rpartition("\n")
        longer_tail = f"\n{last_line}{tail}"
        if size(longer_tail) > limit * 2 // 3:
            break
        head = shorter_head
        tail = longer_tail

    # Characters differ in size, so search for the longest start of the head that still fits.
    lengths = range(1, min(len(head), limit) + 1)
    kept_length = bisect_right(lengths, limit, key=lambda length: size(head[:length] + GAP + tail))
    return head[:kept_length] + GAP + tail


def utf16_length(text: str) -> int:
    """Measure a text in UTF-16 code units, as Telegram does: an emoji counts twice."""
    return len(text.encode("utf-16-le", "replace")) // 2
