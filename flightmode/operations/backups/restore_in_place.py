"""Restores the whole cluster to an earlier moment (S11).

The old data is first restored beside the primary, which keeps serving.  Then, during a pause:

1. The latest WAL is stored, and PostgreSQL is stopped.  The restored sequences move past the last
   IDs that it has handed out.
2. One swap begins a new term with this node alone, and marks all others as passed over.  A node
   with the old history can't be promoted any more, and rejoins by a clone, never by streaming.
3. The two data directories are exchanged atomically, unless PostgreSQL has been started again.

After an interruption before step 2, the cluster continues unchanged, by a failover if needed.
After step 2, only this node can serve, with whatever its data directory holds.  So there are never
two histories.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final, Protocol

from flightmode.backups.restore import CompletedRestore
from flightmode.decide.next_timeline import append_skip
from flightmode.errors import (
    ArchiveError,
    FlightmodeError,
    MomentUnreachable,
    RequestRefused,
    RequestUnfinished,
    RequestWrong,
    StoreUnknown,
)
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode, TimelineSkip
from flightmode.model.cluster.term_cause import TermCause, TermKind
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.backups.skip_later_ids import LaterIds
from flightmode.operations.local.progress_events import Caution, Report
from flightmode.postgres.restore.point_of_no_return import PointOfNoReturn
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Put, Store

PAUSE_S: Final = 90.0
"""Longer than the whole exchange takes.
After an interruption, writes stop for at most this long."""
_ETCD_S: Final = 20.0
_STORED_S: Final = 15.0
"""How long the stop waits for the last upload.  The storage may be full or away."""
_POLL_S: Final = 0.1


class RestoreRequests(Protocol):
    """The requests that the restore sends to the cluster's API."""

    async def pause(self, for_s: float) -> None: ...

    async def resume(self) -> None: ...

    async def wait_until_writable(self, term: int) -> None:
        """Wait until this node takes writes in that term, or a later one."""


@dataclass(frozen=True, slots=True)
class RestoreTerms:
    """Reads the cluster's state in etcd, and makes the swap that begins the restored term."""

    me: str
    cluster: str
    databases: tuple[str, ...]
    store: Store

    async def read_cluster_state(self) -> tuple[ClusterState, int]:
        """Return the state and its revision.  Raises StoreError, RequestWrong."""
        key = keys.state(self.cluster)
        entry = (await self.store.read(key)).entries.get(key)
        if entry is None:
            raise RequestWrong("there is no cluster yet", hint="flightmode status")
        return codec.load(ClusterState, entry.value), entry.mod_revision

    async def check_leading_and_paused(self, term: int) -> tuple[ClusterState, int]:
        """Like `read_cluster_state`, but raises RequestRefused unless this node leads `term` and the cluster is
        paused."""
        state, revision = await self.read_cluster_state()
        if (state.term, state.leader) != (term, self.me) or state.pause is None:
            text = f"{state.leader} now leads term {state.term}: try again"
            raise RequestRefused(text, hint="flightmode status", changed_nothing=True)
        return state, revision

    async def begin_restored_term(self, after: int, wall_s: float, timeline: int) -> int:
        """Begin the term after `after` for the data restored to `wall_s`, and return its number.

        The leader keeps renewing, so a swap may lose, and is then retried.  Raises
        RequestUnfinished if etcd doesn't report the outcome.
        """
        until_s = time.monotonic() + _ETCD_S
        anew: ClusterState | None = None
        while time.monotonic() < until_s:
            try:
                state, _ = await self.read_cluster_state()
                if anew is not None and (state.term, state.reason) == (anew.term, anew.reason):
                    return state.term
                state, revision = await self.check_leading_and_paused(after)
                anew = build_restored_state(state, self.databases, wall_s, time.time(), timeline)
                puts = (Put(keys.state(self.cluster), codec.dump(anew)), self._history_put(anew))
                compare = Compare(keys.state(self.cluster), revision)
                if (await self.store.commit((compare,), puts)).succeeded:
                    return anew.term
            except StoreUnknown:
                # The next read shows whether it was written, because each renewal ends the doubt.
                await asyncio.sleep(_POLL_S)
        raise RequestUnfinished("etcd does not answer: PostgreSQL restarts with its data unchanged")

    def _history_put(self, state: ClusterState) -> Put:
        history = replace(state.build_leader_change(None), previous=state.leader)
        return Put(keys.term_history(self.cluster, state.term), codec.dump(history))


@dataclass(frozen=True, slots=True)
class InPlaceRestore:
    """An in-place restore, run on the primary's machine.  Also raises what `NodeRestore` raises."""

    terms: RestoreTerms
    restoring: NodeRestore
    asks: RestoreRequests
    stop: Callable[[int], Awaitable[None]]
    """Stops this node's PostgreSQL, which leads the given term."""
    report: Report

    async def check_can_begin(self) -> ClusterState:
        """Check that the restore can begin.  Raises RequestWrong, DataInTheWay."""
        self.restoring.scratch.check_can_replace()
        state, _ = await self.terms.read_cluster_state()
        if state.leader != self.terms.me:
            text = f"{state.leader} is the leader: run the in-place restore on its machine"
            raise RequestWrong(text, hint="flightmode status")
        if state.pause is not None:
            raise RequestWrong("the cluster is paused", hint="flightmode resume")
        return state

    async def run(self, wall_s: float) -> tuple[CompletedRestore, Path]:
        """Run the restore.  Also return the path where the old data is kept on this machine.

        Once the exchange of the data has begun, every error is FailedAfterRestore.
        """
        began = await self.check_can_begin()
        scratch = self.restoring.scratch
        with PointOfNoReturn() as point:
            try:
                try:
                    restored = await self.restoring.start_scratch_server(wall_s)
                    timeline = await self._check_timeline()
                    later_ids = await self.restoring.find_later_ids(wall_s)
                    await later_ids.advance_running_copy()
                    await scratch.stop_and_prepare_data()
                    await later_ids.catch_up()
                    swapping = self._swap_data_dir(began.term, wall_s, timeline, later_ids, point)
                    kept, term = await run_uninterrupted(swapping, self.report)
                finally:
                    await scratch.remove()
                await self.asks.wait_until_writable(term)
            except asyncio.CancelledError:
                if point.change is not None:
                    self.report(Caution(f"too late to stop: {point.change}"))
                raise
        return restored, kept

    async def _check_timeline(self) -> int:
        """Return the restored timeline.  Raises MomentUnreachable unless it is the newest, and skips a number.

        Two histories with one timeline ID could not be told apart.  The skipped number shows that
        commits were dropped (B3).
        """
        ours = await self.restoring.server.read_wal_position()
        restored = await self.restoring.scratch.read_wal_position()
        if ours is None or restored.history.timeline <= ours.history.timeline + 1:
            text = "another node has been the leader in the meantime: try again"
            raise MomentUnreachable(text, hint="flightmode status", changed_nothing=True)
        return restored.history.timeline

    async def _swap_data_dir(
        self, before: int, wall_s: float, timeline: int, later_ids: LaterIds, point: PointOfNoReturn
    ) -> tuple[Path, int]:
        """Exchange the data during a pause in term `before`.

        Return the old data's path and the new term.
        """
        self.report("restarting PostgreSQL with the restored data")
        await self.asks.pause(PAUSE_S)
        try:
            with self.restoring.scratch.prepare_data_dir_swap() as replace_database:
                await self._archive_latest_wal()
                await self.terms.check_leading_and_paused(before)
                await self.stop(before)
                await later_ids.read_stopped_primary()
                await later_ids.advance_stopped_copy()
                term = await self.terms.begin_restored_term(before, wall_s, timeline)
                point.change = "the cluster may be restored: the exchange of its data had begun"
                kept = await asyncio.to_thread(replace_database)
                point.change = None if kept is None else f"the cluster is restored. The previous data is kept in {kept}"
        finally:
            try:
                await self.asks.resume()
            except FlightmodeError as failure:
                self.report(f"the pause ends by itself within {PAUSE_S:g} s: {failure.message}")
        if kept is None:
            text = (
                "the pause ended too early, and PostgreSQL has started again with its current "
                "data: nothing was restored, try again"
            )
            raise RequestRefused(text, hint="flightmode status")
        return kept, term

    async def _archive_latest_wal(self) -> None:
        """Store what clients wrote during the restore, so that a later restore can reach it.

        Raises PostgresError unless the server runs.  `Scratch.prepare_data_dir_swap` relies on that check.
        """
        try:
            await self.restoring.archive_latest_wal(_STORED_S)
        except ArchiveError as failure:
            self.report(f"the latest changes will only be in the kept directory: {failure.message}")


def validate_in_place_options(wall_s: float | None, tables: Sequence[str] | None) -> float:
    """Validate the options of `--in-place`, and return the target time.

    Raises RequestWrong if there is no time, or if tables are named.
    """
    if tables:
        text = f"--in-place restores the whole cluster: omit it to restore only {tables[0]}"
        raise RequestWrong(text, hint="flightmode restore --help")
    if wall_s is None:
        text = "--in-place needs --at: the time to restore the whole cluster to"
        raise RequestWrong(text, hint="flightmode backup list")
    return wall_s


def build_restored_state(
    state: ClusterState, databases: tuple[str, ...], wall_s: float, now_s: float, timeline: int
) -> ClusterState:
    """Build the next term: the same leader, alone, with all other nodes passed over."""
    at = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(wall_s))
    others = {*state.passed_over, *state.sync, *databases} - {state.leader}
    return replace(
        state,
        term=state.term + 1,
        mode=CommitMode.SOLO,
        sync=(),
        renewal=state.renewal + 1,
        reason=f"a person restored the cluster to {at}",
        cause=TermCause(state.term + 1, TermKind.RESTORED),
        since_wall_s=now_s,
        previous=None,
        handover=None,
        given=False,
        passed_over=tuple(sorted(others)),
        skips=append_skip(state.skips, TimelineSkip(timeline, now_s, is_start=False)),
    )


async def run_uninterrupted[T](work: Coroutine[Any, Any, T], report: Report) -> T:
    """Finish `work` even after Ctrl-C.  It takes seconds, and must not stop halfway."""
    task, me = asyncio.create_task(work), asyncio.current_task()
    assert me is not None
    while True:
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            if task.done():
                raise
            me.uncancel()
            report("this step can't be interrupted: it finishes in a few seconds")
