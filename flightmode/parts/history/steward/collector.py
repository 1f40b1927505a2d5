"""The loop that gathers this node's facts, and writes them to its record."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

import structlog

from flightmode.alerts.rules.book import AlertBook
from flightmode.errors import PostgresError, RecordUnwritable, StoreError
from flightmode.model.monitoring.history_feed_messages import RecordNews, RecordNewsRequest
from flightmode.model.monitoring.history_record import EVERY_S, ClusterSample, HistoryEvent, HistoryEventKind
from flightmode.parts.history.recorder.writer import RecordBatch, RecordWriter
from flightmode.parts.history.steward.availability_spans import VerdictSpans
from flightmode.parts.history.steward.etcd_events import EtcdEventReader
from flightmode.parts.history.steward.event_flood_limits import ErrorAggregator, EventQuota
from flightmode.parts.history.steward.node_client import RecordNodeClient
from flightmode.parts.history.steward.peer_clock_poller import PeerPoller
from flightmode.parts.history.steward.traffic_counts import TrafficCounter
from flightmode.postgres.health.log_errors import LogErrorReader
from flightmode.steward.loop import StewardClocks

_log = structlog.get_logger("steward.record")

_BUSY_EVERY_S: Final = 2.0
_BUSY_S: Final = 20.0
"""How long the rounds stay short after a change.  The next changes may be the agent's last."""
_START_S: Final = 15.0
"""At a boot, the agent may need this much longer than the recorder."""
_STORE_S: Final = 2.0
_JUMP_S: Final = 0.5
_COMPLAIN_S: Final = 60.0
_MOST_WAITING: Final = 2000
"""The rows of each kind that wait in memory while the file can't be written."""


@dataclass(frozen=True, slots=True)
class DatabaseSources:
    """The sources that only a database node has."""

    log: LogErrorReader
    commits_and_clients: Callable[[], Awaitable[tuple[int, int]]]
    disk_bytes: Callable[[], tuple[int, int]]
    """Returns the used and the whole size.  Blocks."""


@dataclass(frozen=True, slots=True)
class CollectorSources:
    """Where the facts come from."""

    nodes: RecordNodeClient
    peers: Sequence[str]
    store: EtcdEventReader
    offline_book: Callable[[], AlertBook | None]
    """Reads the alerts that this node keeps while etcd is away.  Blocks."""
    database: DatabaseSources | None = None


class RecordCollector:
    """Records for one node.  Each source may fail alone."""

    def __init__(self, me: str, sources: CollectorSources, writer: RecordWriter, clocks: StewardClocks) -> None:
        self._me, self._sources, self._writer, self._clocks = me, sources, writer, clocks
        # A stalled disk must not take up the threads that the duties use.
        self._thread = ThreadPoolExecutor(1, "record")
        now_s, wall_s = clocks.now_s(), clocks.wall_s()
        self._peers = PeerPoller(sources.peers, sources.nodes, clocks)
        self._spans, self._counting = VerdictSpans(now_s, wall_s), TrafficCounter()
        self._repeats, self._quota = ErrorAggregator(), EventQuota(me)
        self._batch, self._events = RecordBatch(), list[HistoryEvent]()
        self._asked, self._is_agent_silent = RecordNewsRequest(), False
        self._clock_s, self._sample_due_s = wall_s - now_s, now_s
        self._changed_s = self._skipped_s = -math.inf
        self._commits: tuple[float, int] | None = None
        self._problem, self._well_s, self._expected_s = "", now_s, now_s + _START_S
        self._add_own_event(HistoryEventKind.START, f"the recorder of {me} started", "recorder")

    def add_event(self, event: HistoryEvent) -> None:
        """Record an event with the next round."""
        self._events.append(event)

    async def run(self) -> None:
        """Record until cancelled."""
        try:
            while True:
                try:
                    await self.collect_once()
                except Exception:
                    _log.exception("internal error in the recorder")
                    self._problem, self._batch = "an internal error", RecordBatch()
                now_s = self._clocks.now_s()
                longest_s = _BUSY_EVERY_S if now_s - self._changed_s < _BUSY_S else EVERY_S
                await asyncio.sleep(min(max(self._sample_due_s - now_s, 0.5), longest_s))
        finally:
            last = RecordBatch(events=list(self._repeats.flush_due(math.inf)), counts=self._counting.pending_counts())
            self._thread.submit(self._writer.write, last, self._clocks.wall_s())
            self._thread.submit(self._writer.close)
            self._thread.shutdown(wait=False)

    async def collect_once(self) -> None:
        """Run one round.  It takes a sample if one is due."""
        began_s = self._clocks.now_s()
        is_due = began_s >= self._sample_due_s
        if is_due:
            self._sample_due_s += EVERY_S * (1 + (began_s - self._sample_due_s) // EVERY_S)
        news = await self._fetch_changes()
        now_s, wall_s = self._clocks.now_s(), self._clocks.wall_s()
        self._handle_clock_jump(wall_s - now_s)
        self._batch.spans += self._spans.take_spans_until(now_s, wall_s, news.verdicts if news else ())
        found = self._counting.add_reports(news.totals if news else (), now_s, wall_s)
        self._batch.counts += found.counts
        self._events += found.pauses
        for error in (*found.errors, *await self._read_logged_errors()):
            self._repeats.add(error, now_s)
        self._events += self._repeats.flush_due(now_s)
        if is_due:
            sample = self._counting.flush_into_sample(
                replace(news.sample, wall_s=wall_s) if news else ClusterSample(wall_s)
            )
            self._batch.samples.append(await self._add_primary_metrics(sample))
            await self._read_etcd_events(sample.term)
        events, self._events = self._events, []
        self._batch.events += self._quota.filter_events(events, now_s, wall_s)
        await self._write_batch()

    def _add_own_event(self, kind: HistoryEventKind, text: str, code: str = "", ago_s: float = 0.0) -> None:
        self.add_event(HistoryEvent(self._clocks.wall_s() - ago_s, kind, text, self._me, code))

    async def _fetch_changes(self) -> RecordNews | None:
        """Ask this node's API.  If its agent is silent, take what another node sees."""
        nodes, problems = self._sources.nodes, dict(self._peers.problems)
        if self._problem and self._clocks.now_s() - self._well_s >= _COMPLAIN_S:
            problems[self._me] = self._problem
        news = await nodes.fetch_changes(self._me, replace(self._asked, unrecorded=tuple(problems.items())))
        if news is not None:
            self._asked = RecordNewsRequest(news.process, news.after)
            self._events += news.events
        is_starting = not self._asked.process and self._clocks.now_s() < self._expected_s
        is_silent = not is_starting and (news is None or news.agent_silent_s > 0)
        if is_starting or is_silent != self._is_agent_silent or (news is not None and news.events):
            self._changed_s = self._clocks.now_s()
        if is_silent and not self._is_agent_silent:
            text = f"the agent of {self._me} {'hangs' if news else 'does not answer'}"
            self._add_own_event(HistoryEventKind.AGENT_SILENT, text, ago_s=news.agent_silent_s if news else 0.0)
        elif self._is_agent_silent and not is_silent:
            self._add_own_event(HistoryEventKind.AGENT_BACK, f"the agent of {self._me} answers again")
        self._is_agent_silent = is_silent
        for name in self._peers.names if is_silent else ():
            other = await nodes.fetch_changes(name, RecordNewsRequest())
            if other is not None and not other.agent_silent_s:
                return other
        return news

    def _handle_clock_jump(self, clock_s: float) -> None:
        jump_s, self._clock_s = clock_s - self._clock_s, clock_s
        if abs(jump_s) >= _JUMP_S:
            self._spans.shift_for_clock_jump(jump_s)
            self._peers.reset_clock_offsets()
            text = f"the clock of {self._me} jumped by {jump_s:+.1f} s"
            self.add_event(
                HistoryEvent(self._clocks.wall_s(), HistoryEventKind.CLOCK_STEP, text, self._me, lasted_s=jump_s)
            )

    async def _read_logged_errors(self) -> list[HistoryEvent]:
        if self._sources.database is None:
            return []
        try:
            read = partial(self._sources.database.log.read, self._clocks.wall_s())
            errors, skipped = await self._run_in_disk_thread(read)
        except OSError as failure:
            _log.warning("can't read PostgreSQL's log", why=str(failure))
            return []
        if skipped and self._clocks.now_s() - self._skipped_s >= 3600:
            self._skipped_s = self._clocks.now_s()
            self._add_own_event(HistoryEventKind.RECORD, "PostgreSQL's log grows too fast to count all errors", "log")
        kind, me = HistoryEventKind.POSTGRES_ERROR, self._me
        return [HistoryEvent(e.wall_s, kind, "", me, e.sqlstate, level=e.severity, count=1) for e in errors]

    async def _add_primary_metrics(self, sample: ClusterSample) -> ClusterSample:
        """Add the primary's figures.  The other nodes copy them from its last sample."""
        theirs, offsets = await self._peers.poll_peers(sample.leader)
        self._batch.offsets += offsets
        before, self._commits, database = self._commits, None, self._sources.database
        if theirs is not None:
            names = ("commits_per_s", "connections", "disk_used_bytes", "disk_bytes")
            return replace(sample, **{name: getattr(theirs, name) for name in names})
        if database is None or sample.leader != self._me:
            return sample
        try:
            used, size = await self._run_in_disk_thread(database.disk_bytes)
            sample = replace(sample, disk_used_bytes=used, disk_bytes=size)
            commits, clients = await database.commits_and_clients()
        except (PostgresError, OSError) as failure:
            _log.debug("can't measure the primary", why=str(failure))
            return sample
        now_s, _ = self._commits = self._clocks.now_s(), commits
        if before is not None and commits >= before[1] and now_s > before[0]:
            rate = round((commits - before[1]) / (now_s - before[0]), 2)
            sample = replace(sample, commits_per_s=rate)
        return replace(sample, connections=clients)

    async def _read_etcd_events(self, term: int) -> None:
        try:
            async with asyncio.timeout(_STORE_S):
                await self._sources.store.emit_new_events(term, self.add_event)
        except StoreError, TimeoutError:
            self._sources.store.emit_alert_events(
                await self._run_in_disk_thread(self._sources.offline_book), self.add_event
            )

    async def _write_batch(self) -> None:
        batch = self._batch
        try:
            await self._run_in_disk_thread(partial(self._writer.write, batch, self._clocks.wall_s()))
        except RecordUnwritable as failure:
            if failure.message != self._problem:
                _log.error("the record can't be written", code=failure.code, why=failure.message)
            self._problem = failure.message
            for rows in (batch.samples, batch.events, batch.spans, batch.counts, batch.offsets):
                del rows[:-_MOST_WAITING]
            return
        if self._problem:
            ago_s = self._clocks.now_s() - self._well_s
            self._add_own_event(
                HistoryEventKind.RECORD, f"nothing could be written for {ago_s:.0f} s", "unwritable", ago_s
            )
        self._batch, self._problem, self._well_s = RecordBatch(), "", self._clocks.now_s()

    async def _run_in_disk_thread[T](self, work: Callable[[], T]) -> T:
        return await asyncio.wrap_future(self._thread.submit(work))
