"""Writes an order's progress, its changes to the record, and its outcome to etcd.

`OrderSession` does the writing.  `ConductedMachines` passes it each record of the deploys that a rollout saves.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Final

import structlog

from flightmode.config import Config
from flightmode.errors import FlightmodeError, NodeUnreachable, StoreError
from flightmode.model.app.release_watch import ReleaseWatch
from flightmode.model.app.releases import (
    DeployResult,
    OrderError,
    OrderKind,
    OrderOutcome,
    OrderProgress,
    ProgressLine,
    ReleaseOrder,
    ReleasesRecord,
)
from flightmode.operations.local.progress_events import Caution, News
from flightmode.parts.app.deploy.rules.orders import end_order
from flightmode.parts.app.deploy.store.records import ReleaseRecords
from flightmode.parts.app.machines.deploy_machines import DeployMachines
from flightmode.parts.app.machines.links import MachineLink
from flightmode.parts.app.machines.lock_scripts import make_conductor_token
from flightmode.polling import Poll
from flightmode.store.port import StoredRecord

_log = structlog.get_logger("conductor")

_ETCD_PATIENCE_S: Final = 20.0
"""Longer than an election in etcd."""
_MOST_LINES: Final = 200
_LONGEST_LINE: Final = 1500
_LONGEST_ERROR: Final = 12_000
"""These keep the records far below etcd's limit, whatever a machine has printed."""

_BUILD_SETTINGS: Final = ("build", "python_mirror")
"""A machine that catches up builds as the deploy did."""
_SERVING_SETTINGS: Final = ("static", "health_path", "check_path", "start_s", "stop_s")
"""It takes these from the deploy too, unless `provision` has changed them since."""
_KEPT_SETTINGS: Final = (*_BUILD_SETTINGS, *_SERVING_SETTINGS)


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
            message = _shorten(failure.message)
            if failure.changed_nothing:
                # The record has no key for that flag.  Summaries quote only the first line.
                message += "\nThe order was refused before it changed any machine."
            error = OrderError(failure.code, message, failure.hint_text)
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


class ConductedMachines(DeployMachines):
    """The machines of an order.  Each record of the deploys is written to etcd before they get their copies."""

    catch_up_advice = "The cluster gives a machine the release when it is back."

    def __init__(
        self,
        config: Config,
        links: Mapping[str, MachineLink],
        keys: Sequence[str],
        session: OrderSession,
        provisioned: Mapping[str, Any],
    ) -> None:
        super().__init__(config, links, session.report, keys, session.record.deploys)
        self._provisioned = provisioned
        self.token = make_conductor_token(session.revision)
        self.watch: ReleaseWatch | None = None
        """The new release's watch, which is stored when the release has reached all machines."""
        self.layers: tuple[str, ...] = ()
        """The keys of the layers, if the order deploys an image."""
        self._session = session

    async def publish_record(self) -> None:
        await self._session.update(self._add_to_record)

    def _add_to_record(self, stored: ReleasesRecord) -> ReleasesRecord:
        """Return the record for etcd.  A deploy that has succeeded also leaves its settings and its watch there."""
        request = self._session.order.request
        layers = {**stored.layers, request.release: self.layers} if self.layers else stored.layers
        kept_layers = {release: keys for release, keys in layers.items() if release in self.record.history}
        stored = replace(stored, deploys=self.record, layers=kept_layers)
        if stored.order and request.kind is OrderKind.DEPLOY and self.record.target == request.release:
            stored = replace(stored, order=replace(stored.order, has_begun=True, previous=self.record.good))
        has_ended = not self.record.target
        if request.kind is OrderKind.DEPLOY and has_ended and self.record.good == request.release:
            settings = {key: value for key, value in request.settings.items() if key in _KEPT_SETTINGS}
            watch = stored.watch if self.watch is None else replace(self.watch, rollback_risk=self.rollback_risk)
            stored = replace(stored, settings=settings, provisioned=self._provisioned, watch=watch)
        if stored.watch and stored.watch.release != self.record.good and request.kind is not OrderKind.TRIAL:
            return replace(stored, watch=None)
        return stored


def dump_serving_settings(config: Config) -> dict[str, Any]:
    """Return the settings of [app] for which a later `provision` overrides a deploy."""
    return config.app.model_dump(mode="json", include=set(_SERVING_SETTINGS))


def choose_catch_up_settings(record: ReleasesRecord, provisioned: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of the last deploy that still apply to a machine that catches up."""
    return {
        key: value
        for key, value in record.settings.items()
        if key in _BUILD_SETTINGS or record.provisioned.get(key) == provisioned.get(key)
    }
