"""Writes an order's progress, its changes to the record, and its outcome to etcd.

`OrderSession` does the writing.  `ConductedMachines` passes it each record of the deploys that a rollout saves.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Final

import structlog

from flightmode.errors import FlightmodeError, NodeUnreachable, StoreError
from flightmode.model.app.releases import (
    DeployResult,
    OrderError,
    OrderOutcome,
    OrderProgress,
    ProgressLine,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.operations.local.progress_events import Caution, News
from flightmode.parts.app.deploy.rules.orders import end_order
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.polling import Poll
from flightmode.store.port import StoredRecord

_log = structlog.get_logger("conductor")

_ETCD_PATIENCE_S: Final = 20.0
"""Longer than an election in etcd."""
_MOST_LINES: Final = 200
_LONGEST_LINE: Final = 1500
_LONGEST_ERROR: Final = 12_000
"""These keep the records far below etcd's limit, whatever a machine has printed."""


class Superseded(Exception):
    """The order has ended, or another conductor has it."""


class OrderSession:
    """One conductor's access to its order.  Each change of the record raises Superseded if it has lost the order."""

    def __init__(self, records: ReleaseRecords, stored: StoredRecord[ReleasesRecord]) -> None:
        assert stored.value.order is not None
        self.record = stored.value
        self.order: ReleaseOrder = stored.value.order
        self.revision = stored.revision
        self.seen = ""
        """What a comparison of the customers' errors has found, for the outcome."""
        self._records = records
        self._lines: list[ProgressLine] = []
        self._has_news = asyncio.Event()

    def report(self, news: News) -> None:
        """Add a line of progress."""
        text = news.text if isinstance(news, Caution) else str(news)
        _log.info("progress", order=self.order.request.id, text=text)
        if len(self._lines) < _MOST_LINES:
            self._lines.append(ProgressLine(text[:_LONGEST_LINE], isinstance(news, Caution)))
            self._has_news.set()

    async def run(self, work: Callable[[], Awaitable[DeployResult]]) -> None:
        """Do the work, and store its outcome.

        Raises StoreError or NodeUnreachable without an outcome, because another conductor can then continue.
        """
        earlier_progress = await self._records.read_progress()
        if earlier_progress.order_id == self.order.request.id:
            self._lines = list(earlier_progress.lines)
        if self.order.starts > 1:
            self.report(Caution(f"The order was interrupted, and {self.order.node} continues it."))
        writer = asyncio.create_task(self._keep_writing_progress())
        try:
            outcome = await self._find_outcome(work)
        finally:
            writer.cancel()
            await asyncio.wait([writer])
        # The watching command stops at the outcome, so the progress must be complete before that.
        await self._write_progress()
        await self.update(lambda record: end_order(record, outcome))

    async def _find_outcome(self, work: Callable[[], Awaitable[DeployResult]]) -> OrderOutcome:
        try:
            result = await work()
        except StoreError, NodeUnreachable:
            raise
        except FlightmodeError as failure:
            error = OrderError(failure.code, _shorten(failure.message), failure.hint_text)
            return OrderOutcome(self.order, time.time(), error=error, seen=self.seen)
        return OrderOutcome(self.order, time.time(), result=result, seen=self.seen)

    async def name_release(self, release: str) -> None:
        """Store the order's release, once the conductor has chosen it."""
        self.order = replace(self.order, request=replace(self.order.request, release=release))
        await self.update(lambda record: replace(record, order=self.order))

    async def update(self, change: Callable[[ReleasesRecord], ReleasesRecord]) -> None:
        """Change the record.  Raises Superseded, or StoreError if etcd doesn't answer in time."""

        def change_own(record: ReleasesRecord) -> ReleasesRecord:
            order = record.order
            if order is None or (order.request.id, order.starts) != (self.order.request.id, self.order.starts):
                raise Superseded
            return change(record)

        async for _ in Poll(_ETCD_PATIENCE_S, 0.5):
            try:
                self.record = (await self._records.update(change_own)).value
            except StoreError as failure:
                last_failure = failure
            else:
                return
        raise last_failure

    async def _keep_writing_progress(self) -> None:
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            await self._write_progress()

    async def _write_progress(self) -> None:
        try:
            await self._records.write_progress(OrderProgress(self.order.request.id, tuple(self._lines)))
        except StoreError as failure:
            _log.info("the progress goes with the next line", why=failure.message)


def _shorten(message: str) -> str:
    """Keep the start, which says what has failed, and the end, which has the cause and the remedy."""
    half = _LONGEST_ERROR // 2
    return message if len(message) <= _LONGEST_ERROR else f"{message[:half]}\n  | …\n{message[-half:]}"
