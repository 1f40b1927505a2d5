"""Starts the agent's API process, and sends it snapshots of the agent's state.

The API has its own process, so that no number of requests can slow down the agent's loop.
"""

import asyncio
import contextlib
import socket
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field, replace
from operator import attrgetter
from typing import Self

import structlog

from flightmode.agent.action_executor import ActionOutcome
from flightmode.agent.journal import FileJournal
from flightmode.api.state.agent_snapshot import TALES, AgentSnapshot, ApiSetup, encode_frame, read_frame
from flightmode.api.state.agent_state_interface import DecisionSummary, append_decision, summarize_decision
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.view import View
from flightmode.model.traffic.proxy_stop_confirmations import ProxyRoster
from flightmode.process.background_tasks import start_reported_task
from flightmode.process.python_module import module_argv

_log = structlog.get_logger("daemon.telling")

_PROGRAM = "flightmode.daemon.api"
_AS_BEFORE_S = 0.9
"""The shortest interval between unchanged snapshots.  A healthy node decides three times a second,
and sending a snapshot costs as much as a decision."""
_MEMBER = attrgetter("member")
_AGAIN_S = 1.0
"""The delay before a dead API process is restarted, since it may die every time."""
_ENDS_WITHIN_S = 1.5
"""Open requests get one second to finish when the agent ends."""
_BEATS_MISSED = 12
"""An API process that gives no sign of life for a minute counts as hung.  On a slow, busy machine
it may need half of that to load."""


class ForwardingJournal:
    """A `Journal` that also passes what it writes to the API."""

    def __init__(self, journal: FileJournal) -> None:
        self._journal = journal
        self._last: tuple[View, Decision] | None = None
        self._decisions: deque[DecisionSummary] = deque(maxlen=TALES)
        self._new: list[DecisionSummary] = []
        self._looked = asyncio.Event()

    def write(self, view: View, decision: Decision, outcomes: tuple[ActionOutcome, ...]) -> None:
        recent = self._journal.recent
        before = recent[-1] if recent else None
        self._journal.write(view, decision, outcomes)
        if recent and recent[-1] is not before:
            summary = summarize_decision(view.wall_s, decision, recent[-1].errors)
            append_decision(self._decisions, summary)
            self._new.append(summary)
        self._last = view, decision
        self._looked.set()

    async def stream_snapshots(self) -> AsyncIterator[AgentSnapshot]:
        """Yield a snapshot after each change, and otherwise once a second.

        The first includes all recent decisions.  A busy reader gets only the latest snapshot.
        """
        self._new = list(self._decisions)
        self._looked.set()
        sent: tuple[View, Decision] | None = None
        while True:
            await self._looked.wait()
            self._looked.clear()
            if self._last is None or (not self._new and _is_snapshot_unchanged(sent, self._last)):
                continue
            sent, new, self._new = self._last, self._new, []
            yield AgentSnapshot(*sent, self._journal.dropped, tuple(new))


def _is_snapshot_unchanged(sent: tuple[View, Decision] | None, now: tuple[View, Decision]) -> bool:
    """Whether the last snapshot is recent, and the new one would show nothing new."""
    if sent is None or now[0].now_s - sent[0].now_s >= _AS_BEFORE_S:
        return False
    return _stable_fields(*sent) == _stable_fields(*now)


def _stable_fields(view: View, decision: Decision) -> tuple[object, ...]:
    """Return the fields that stay constant while nothing happens."""
    state, server, fence = view.store.state, view.server, view.fence
    members = [(m.run, m.term, m.streaming, m.problem) for m in map(_MEMBER, view.store.members)]
    return (
        *(decision.rule, decision.why, decision.problem, view.store.reachable, view.job),
        *(server.run, server.admits_clients, server.sync_names, server.pending_restart),
        *(fence.reachable, fence.running, fence.term, fence.lifted, fence.expired),
        *(view.store.requests, state and replace(state, renewal=0, ttl_s=0.0), members),
    )


Hear = Callable[[ProxyRoster], None]
"""Takes what the API process knows about the proxies."""


class ApiSupervisor:
    """Runs the API process, and replaces it when it dies or hangs."""

    def __init__(self, setup: ApiSetup, hear: Hear = lambda _: None) -> None:
        self._setup, self._hear = setup, hear
        self._loaded: _ApiProcess | None = None

    async def prestart_process(self) -> None:
        """Start an API process in advance, so that it answers as soon as `serve` begins.

        Otherwise it starts after the agent's first round.  An agent without a stand-in has only a
        few seconds before the fence's deadline, and can't spare them on a busy machine.
        """
        if self._loaded is None:
            self._loaded = await _ApiProcess.start()
            await self._loaded.wait_until_loaded()

    async def serve(self, listening: socket.socket, telling: ForwardingJournal, *, after: asyncio.Event) -> None:
        """Serve until cancelled, then free the port at once.

        A dead API process doesn't stop the agent.
        """
        try:
            await after.wait()
            while True:
                process, self._loaded = self._loaded or await _ApiProcess.start(), None
                try:
                    status = await process.serve_until_exit(listening, self._setup, telling, self._hear)
                finally:
                    self._hear(ProxyRoster())
                    await process.stop()
                _log.warning("the API exited: restarting it", status=status)
                await asyncio.sleep(_AGAIN_S)
        finally:
            listening.close()

    async def aclose(self) -> None:
        """End a process that has not served.  May be repeated."""
        if self._loaded is not None:
            await self._loaded.stop()


@dataclass(frozen=True, slots=True)
class _ApiProcess:
    """One `flightmode.daemon.api` process, and our end of its socket pair."""

    process: asyncio.subprocess.Process
    link: socket.socket
    loaded: asyncio.Event = field(default_factory=asyncio.Event)

    @classmethod
    async def start(cls) -> Self:
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        with theirs, contextlib.ExitStack() as unless_started:
            # The agent may end in this very moment.
            unless_started.callback(ours.close)
            number = theirs.fileno()
            process = await asyncio.create_subprocess_exec(*module_argv(_PROGRAM), str(number), pass_fds=(number,))
            unless_started.pop_all()
        return cls(process, ours)

    async def wait_until_loaded(self) -> None:
        """Wait until the process has loaded, or has died."""
        with contextlib.suppress(ConnectionError):
            await asyncio.get_running_loop().sock_recv(self.link, 1)
        self.loaded.set()

    async def serve_until_exit(
        self, listening: socket.socket, setup: ApiSetup, telling: ForwardingJournal, hear: Hear
    ) -> int:
        """Pass the socket and snapshots to the process until it dies,
        and return its exit status."""
        with contextlib.suppress(ConnectionError):
            socket.send_fds(self.link, [b"."], [listening.fileno()])
        heard, told = await asyncio.open_unix_connection(sock=self.link)
        told.transport.set_write_buffer_limits(high=0)
        feeding = start_reported_task(_send_snapshots(told, setup, telling))
        # Without snapshots the API would serve an old state.  A closed link ends it.
        feeding.add_done_callback(lambda _: told.close())
        spoke = asyncio.Event()
        hearing = start_reported_task(self._receive_rosters(heard, hear, spoke))
        watching = start_reported_task(self._kill_if_silent(spoke, setup.beat_s))
        try:
            return await self.process.wait()
        except asyncio.CancelledError:
            # Free the port now, so that the next agent doesn't wait for the last responses.
            listening.close()
            raise
        finally:
            feeding.cancel()
            hearing.cancel()
            watching.cancel()
            told.close()

    async def _receive_rosters(self, heard: asyncio.StreamReader, hear: Hear, spoke: asyncio.Event) -> None:
        """Pass each roster on, until the process ends.  One byte for "loaded" comes first."""
        with contextlib.suppress(EOFError, ConnectionError):
            if not self.loaded.is_set():
                await heard.readexactly(1)
            while True:
                spoke.set()
                hear(await read_frame(heard))

    async def _kill_if_silent(self, spoke: asyncio.Event, beat_s: float) -> None:
        """Kill a hung API process.

        Counts missed beats, not seconds: a stall of the agent costs only one.
        """
        missed = 0
        while missed < _BEATS_MISSED:
            try:
                async with asyncio.timeout(beat_s):
                    await spoke.wait()
                spoke.clear()
                missed = 0
            except TimeoutError:
                missed += 1
        _log.warning("the API hangs: killing it")
        with contextlib.suppress(ProcessLookupError):
            self.process.kill()

    async def stop(self) -> None:
        """Close the link, which ends the process.  Kill it if it takes too long."""
        self.link.close()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_ENDS_WITHIN_S):
                await self.process.wait()
        if self.process.returncode is None:
            self.process.kill()
            await self.process.wait()


async def _send_snapshots(link: asyncio.StreamWriter, setup: ApiSetup, telling: ForwardingJournal) -> None:
    """Send the setup, and then snapshots.  A slow reader gets fewer of them."""
    with contextlib.suppress(ConnectionError):
        link.write(encode_frame(setup))
        async for snapshot in telling.stream_snapshots():
            link.write(encode_frame(snapshot))
            await link.drain()
