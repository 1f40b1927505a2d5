"""The channel for an address that names several chats or groups.  Each gets every note."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import structlog

from flightmode.errors import NotDelivered
from flightmode.notify.port import Notification, NotificationChannel

_log = structlog.get_logger("notify")

_BETWEEN: Final = "|"
K = TypeVar("K")
T = TypeVar("T")


class MultiTargetChannel:
    """Implements `port.NotificationChannel`.  A call fails only if it fails for all targets."""

    def __init__(self, targets: Sequence[NotificationChannel]) -> None:
        self._targets = targets

    @property
    def label(self) -> str:
        return f"{self._targets[0].label} ({len(self._targets)} targets)"

    async def send(self, note: Notification) -> str:
        """Deliver the note, and return the receipts of all targets in one."""
        receipts = await call_all_targets(self._targets, lambda _, target: target.send(note))
        return _BETWEEN.join(receipts.get(index, "") for index in range(len(self._targets)))

    async def probe(self) -> None:
        await call_all_targets(self._targets, lambda _, target: target.probe())

    async def fetch_acks(self, receipts: Sequence[tuple[str, str]]) -> Sequence[str]:
        def ask(index: int, target: NotificationChannel) -> Awaitable[Sequence[str]]:
            return target.fetch_acks([(question, _receipt_for_target(whole, index)) for question, whole in receipts])

        return [question for found in (await call_all_targets(self._targets, ask)).values() for question in found]

    async def stop_ringing(self, receipt: str) -> None:
        async def stop(index: int, target: NotificationChannel) -> None:
            if _receipt_for_target(receipt, index):
                await target.stop_ringing(_receipt_for_target(receipt, index))

        await call_all_targets(self._targets, stop)

    async def close(self) -> None:
        for target in self._targets:
            await target.close()


async def call_all_targets(targets: Sequence[K], call: Callable[[int, K], Awaitable[T]]) -> dict[int, T]:
    """Call each target, and return the results by index.  Raises NotDelivered if all fail."""
    results, failures = dict[int, T](), dict[int, NotDelivered]()
    for index, target in enumerate(targets):
        try:
            results[index] = await call(index, target)
        except NotDelivered as failure:
            failures[index] = failure
    if not results:
        raise failures[0]
    for index, failed in failures.items():
        _log.warning("a target of an address fails", target=index + 1, why=failed.message)
    return results


def _receipt_for_target(receipt: str, index: int) -> str:
    """Return one target's receipt.  An older release has written only one."""
    parts = receipt.split(_BETWEEN)
    return parts[index] if index < len(parts) else ""
