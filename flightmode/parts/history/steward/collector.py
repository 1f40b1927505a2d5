"""The loop that gathers this node's facts, and writes them to its record."""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, TypeVar

import structlog

from flightmode.alert.book import Book
from flightmode.errors import PostgresError, RecordUnwritable, StoreError
from flightmode.model.record import EVERY_S, Event, Kind, Sample
from flightmode.model.record_news import Asked, News
from flightmode.parts.history.recorder.writer import Batch, Writer
from flightmode.parts.history.steward.counts import Counting
from flightmode.parts.history.steward.floods import Quota, Repeats
from flightmode.parts.history.steward.nodes import Nodes
from flightmode.parts.history.steward.peers import Peers
from flightmode.parts.history.steward.spans import Spans
from flightmode.parts.history.steward.store_events import StoreEvents
from flightmode.postgres.health.log_errors import LogErrors
from flightmode.steward.loop import Clocks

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

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Database:
    """The sources that only a database node has."""

    log: LogErrors
    commits_and_clients: Callable[[], Awaitable[tuple[int, int]]]
    disk_bytes: Callable[[], tuple[int, int]]
    """Returns the used and the whole size.  Blocks."""


@dataclass(frozen=True, slots=True)
class Sources:
    """Where the facts come from."""

    nodes: Nodes
    peers: Sequence[str]
    store: StoreEvents
    offline_book: Callable[[], Book | None]
    """Reads the alerts that this node keeps while etcd is away.  Blocks."""
    database: Database | None = None


class Collector:
    """Records for one node.  Each source may fail alone."""

    def __init__(self, me: str, sources: Sources, writer: Writer, clocks: Clocks) -> None:
        self._me, self._sources, self._writer, self._clocks = me, sources, writer, clocks
        # A stalled disk must not take up the threads that the duties use.
        self._thread = ThreadPoolExecutor(1, "record")
        now_s, wall_s = clocks.now_s(), clocks.wall_s()
        self._peers = Peers(sources.peers, sources.nodes, clocks)
        self._spans, self._counting = Spans(now_s, wall_s), Counting()
        self._repeats, self._quota = Repeats(), Quota(me)
        self._batch, self._events = Batch(), list[Event]()
        self._asked, self._is_agent_silent = Asked(), False
        self._clock_s, self._sample_due_s = wall_s - now_s, now_s
        self._changed_s = self._skipped_s = -math.inf
        self._commits: tuple[float, int] | None = None
        self._problem, self._well_s, self._expected_s = "", now_s, now_s + _START_S
        self._note(Kind.START, f"the recorder of {me} started", "recorder")

    def add(self, event: Event) -> None:
        """Record an event with the next round."""
        self._events.append(event)

    async def run(self) -> None:
        """Record until cancelled."""
        try:
            while True:
                try:
                    await self.collect()
                except Exception:
                    _log.exception("internal error in the recorder")
                    self._problem, self._batch = "an internal error", Batch()
                now_s = self._clocks.now_s()
                longest_s = _BUSY_EVERY_S if now_s - self._changed_s < _BUSY_S else EVERY_S
                await asyncio.sleep(min(max(self._sample_due_s - now_s, 0.5), longest_s))
        finally:
            last = Batch(
                events=list(self._repeats.due(math.inf)), counts=self._counting.unwritten()
            )
            self._thread.submit(self._writer.write, last, self._clocks.wall_s())
            self._thread.submit(self._writer.close)
            self._thread.shutdown(wait=False)

    async def collect(self) -> None:
        """Run one round.  It takes a sample if one is due."""
        began_s = self._clocks.now_s()
        is_due = began_s >= self._sample_due_s
        if is_due:
            self._sample_due_s += EVERY_S * (1 + (began_s - self._sample_due_s) // EVERY_S)
        news = await self._news()
        now_s, wall_s = self._clocks.now_s(), self._clocks.wall_s()
        self._follow_clock(wall_s - now_s)
        self._batch.spans += self._spans.until(now_s, wall_s, news.verdicts if news else ())
        found = self._counting.hear(news.totals if news else (), now_s, wall_s)
        self._batch.counts += found.counts
        self._events += found.pauses
        for error in (*found.errors, *await self._logged_errors()):
            self._repeats.add(error, now_s)
        self._events += self._repeats.due(now_s)
        if is_due:
            sample = self._counting.into(
                replace(news.sample, wall_s=wall_s) if news else Sample(wall_s)
            )
            self._batch.samples.append(await self._measured(sample))
            await self._read_store(sample.term)
        events, self._events = self._events, []
        self._batch.events += self._quota.admitted(events, now_s, wall_s)
        await self._write()

    def _note(self, kind: Kind, text: str, code: str = "", ago_s: float = 0.0) -> None:
        self.add(Event(self._clocks.wall_s() - ago_s, kind, text, self._me, code))

    async def _news(self) -> News | None:
        """Ask this node's API.  If its agent is silent, take what another node sees."""
        nodes, problems = self._sources.nodes, dict(self._peers.problems)
        if self._problem and self._clocks.now_s() - self._well_s >= _COMPLAIN_S:
            problems[self._me] = self._problem
        news = await nodes.news(self._me, replace(self._asked, unrecorded=tuple(problems.items())))
        if news is not None:
            self._asked = Asked(news.process, news.after)
            self._events += news.events
        is_starting = not self._asked.process and self._clocks.now_s() < self._expected_s
        is_silent = not is_starting and (news is None or news.agent_silent_s > 0)
        if is_starting or is_silent != self._is_agent_silent or (news is not None and news.events):
            self._changed_s = self._clocks.now_s()
        if is_silent and not self._is_agent_silent:
            text = f"the agent of {self._me} {'hangs' if news else 'does not answer'}"
            self._note(Kind.AGENT_SILENT, text, ago_s=news.agent_silent_s if news else 0.0)
        elif self._is_agent_silent and not is_silent:
            self._note(Kind.AGENT_BACK, f"the agent of {self._me} answers again")
        self._is_agent_silent = is_silent
        for name in self._peers.names if is_silent else ():
            other = await nodes.news(name, Asked())
            if other is not None and not other.agent_silent_s:
                return other
        return news

    def _follow_clock(self, clock_s: float) -> None:
        jump_s, self._clock_s = clock_s - self._clock_s, clock_s
        if abs(jump_s) >= _JUMP_S:
            self._spans.shift(jump_s)
            self._peers.forget()
            text = f"the clock of {self._me} jumped by {jump_s:+.1f} s"
            self.add(Event(self._clocks.wall_s(), Kind.CLOCK_STEP, text, self._me, lasted_s=jump_s))

    async def _logged_errors(self) -> list[Event]:
        if self._sources.database is None:
            return []
        try:
            read = partial(self._sources.database.log.read, self._clocks.wall_s())
            errors, skipped = await self._on_disk(read)
        except OSError as failure:
            _log.warning("can't read PostgreSQL's log", why=str(failure))
            return []
        if skipped and self._clocks.now_s() - self._skipped_s >= 3600:
            self._skipped_s = self._clocks.now_s()
            self._note(Kind.RECORD, "PostgreSQL's log grows too fast to count all errors", "log")
        kind, me = Kind.POSTGRES_ERROR, self._me
        return [
            Event(e.wall_s, kind, "", me, e.sqlstate, level=e.severity, count=1) for e in errors
        ]

    async def _measured(self, sample: Sample) -> Sample:
        """Add the primary's figures.  The other nodes copy them from its last sample."""
        theirs, offsets = await self._peers.ask(sample.leader)
        self._batch.offsets += offsets
        before, self._commits, database = self._commits, None, self._sources.database
        if theirs is not None:
            names = ("commits_per_s", "connections", "disk_used_bytes", "disk_bytes")
            return replace(sample, **{name: getattr(theirs, name) for name in names})
        if database is None or sample.leader != self._me:
            return sample
        try:
            used, size = await self._on_disk(database.disk_bytes)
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

    async def _read_store(self, term: int) -> None:
        try:
            async with asyncio.timeout(_STORE_S):
                await self._sources.store.read(term, self.add)
        except (StoreError, TimeoutError):
            self._sources.store.take_book(await self._on_disk(self._sources.offline_book), self.add)

    async def _write(self) -> None:
        batch = self._batch
        try:
            await self._on_disk(partial(self._writer.write, batch, self._clocks.wall_s()))
        except RecordUnwritable as failure:
            if failure.message != self._problem:
                _log.error("the record can't be written", code=failure.code, why=failure.message)
            self._problem = failure.message
            for rows in (batch.samples, batch.events, batch.spans, batch.counts, batch.offsets):
                del rows[:-_MOST_WAITING]
            return
        if self._problem:
            ago_s = self._clocks.now_s() - self._well_s
            self._note(
                Kind.RECORD, f"nothing could be written for {ago_s:.0f} s", "unwritable", ago_s
            )
        self._batch, self._problem, self._well_s = Batch(), "", self._clocks.now_s()

    async def _on_disk(self, work: Callable[[], T]) -> T:
        return await asyncio.wrap_future(self._thread.submit(work))
