"""Tests the steps of an in-place restore, which is never left half done (S11)."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import cast
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.errors import (
    ArchiveUnreachable,
    FailedAfterRestore,
    MomentUnreachable,
    RequestRefused,
    RequestUnfinished,
    RequestWrong,
    StoreUnknown,
)
from flightmode.model.cluster.cluster_state import ClusterPause, ClusterState, CommitMode
from flightmode.model.wal.lsn import NOWHERE
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.operations.backups.restore_beside_cluster import NodeRestore
from flightmode.operations.backups.restore_in_place import (
    InPlaceRestore,
    RestoreTerms,
    run_uninterrupted,
    validate_in_place_options,
)
from flightmode.postgres.wal.position_and_retention_slot import WalWritePosition
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Op, Put, Txn
from simulator.memory.store import MemoryCluster, MemoryStore

PAUSED = ClusterState("1", 7, "ams", CommitMode.SYNC, ("fra",), 1, "test", 0.0, pause=ClusterPause(1e12, "ada"))
RUNNING = replace(PAUSED, pause=None)


class Doubtful(MemoryStore):
    """A store whose first write has an unknown outcome.

    `carries_out` says whether it is applied.
    """

    def __init__(self, cluster: MemoryCluster, *, carries_out: bool) -> None:
        super().__init__(cluster)
        self._carries_out = carries_out
        self._answers = False

    async def commit(self, compares: tuple[Compare, ...], ops: tuple[Op, ...]) -> Txn:
        if self._answers:
            return await super().commit(compares, ops)
        self._answers = True
        if self._carries_out:
            await super().commit(compares, ops)
        raise StoreUnknown("no answer")


async def cluster_in(state: ClusterState) -> MemoryCluster:
    made = MemoryCluster()
    await MemoryStore(made).commit((), (Put(keys.state("main"), codec.dump(state)),))
    return made


@pytest.mark.parametrize("carried_out", [True, False])
async def test_an_unknown_outcome_begins_one_term_and_not_two(carried_out: bool) -> None:
    store = Doubtful(await cluster_in(PAUSED), carries_out=carried_out)
    terms = RestoreTerms("ams", "main", ("ams", "fra"), store)
    assert await terms.begin_restored_term(7, 0.0, 5) == 8
    state, _ = await terms.read_cluster_state()
    assert (state.term, state.mode, state.passed_over) == (8, CommitMode.SOLO, ("fra",))


@pytest.mark.parametrize("found", [replace(PAUSED, leader="fra", term=8), replace(PAUSED, pause=None)])
async def test_nothing_is_changed_once_somebody_else_leads_or_the_pause_is_over(
    found: ClusterState,
) -> None:
    terms = RestoreTerms("ams", "main", ("ams", "fra"), MemoryStore(await cluster_in(found)))
    with pytest.raises(RequestRefused, check=lambda error: error.changed_nothing):
        await terms.begin_restored_term(7, 0.0, 5)
    assert (await terms.read_cluster_state())[0] == found


async def test_ctrl_c_does_not_leave_half_of_it() -> None:
    began, may_end, told = asyncio.Event(), asyncio.Event(), list[object]()

    async def work() -> str:
        began.set()
        await may_end.wait()
        return "done"

    task = asyncio.create_task(run_uninterrupted(work(), told.append))
    await began.wait()
    task.cancel()
    await asyncio.sleep(0)
    assert not task.done()
    may_end.set()
    assert await task == "done"
    assert len(told) == 1


def test_the_whole_cluster_goes_back_only_if_a_person_means_that() -> None:
    """A user who types `--in-place --table orders` wants to restore one table, not the cluster."""
    assert validate_in_place_options(100.0, None) == 100.0
    with pytest.raises(RequestWrong, match="to restore only orders"):
        validate_in_place_options(100.0, ["orders"])
    with pytest.raises(RequestWrong, match="needs --at"):
        validate_in_place_options(None, None)


class Machine:
    """The leader's machine, on timeline 2.  It notes each step of a restore in place."""

    def __init__(self, cluster: MemoryCluster, timeline: int, *, is_full: bool = False) -> None:
        self.did, self.said, self.restarts = list[str](), list[str](), False
        self._cluster, self._is_full = cluster, is_full
        scratch = SimpleNamespace(
            check_can_replace=lambda: None,
            read_wal_position=self._on(timeline),
            stop_and_prepare_data=self._notes("settled"),
            prepare_data_dir_swap=self._replacing,
            remove=self._notes("removed"),
        )
        later_ids = AsyncMock(
            read_stopped_primary=self._notes("read IDs"), advance_stopped_copy=self._notes("skipped IDs")
        )
        restoring = SimpleNamespace(
            scratch=scratch,
            server=SimpleNamespace(read_wal_position=self._on(2)),
            start_scratch_server=self._notes("restored"),
            archive_latest_wal=self._store_latest,
            find_later_ids=AsyncMock(return_value=later_ids),
        )
        self._restoring = cast(NodeRestore, restoring)
        self.terms = RestoreTerms("ams", "main", ("ams", "fra"), MemoryStore(cluster))

    def _on(self, timeline: int) -> Callable[[], Awaitable[WalWritePosition]]:
        async def written() -> WalWritePosition:
            return WalWritePosition("1", NOWHERE, TimelineHistory(timeline), 1 << 20)

        return written

    def _notes(self, step: str) -> Callable[..., Awaitable[None]]:
        async def note(*_: object) -> None:
            self.did.append(step)

        return note

    async def _store_latest(self, _: float) -> None:
        if self._is_full:
            raise ArchiveUnreachable("the storage is full")
        self.did.append("stored")

    @contextmanager
    def _replacing(self) -> Iterator[Callable[[], Path | None]]:
        self.did.append("prepared")
        yield lambda: None if self.restarts else Path("kept")

    async def pause(self, for_s: float) -> None:
        await MemoryStore(self._cluster).commit((), (Put(keys.state("main"), codec.dump(PAUSED)),))

    async def resume(self) -> None:
        self.did.append("resumed")

    async def wait_until_writable(self, term: int) -> None:
        self.did.append(f"serves {term}")

    async def go(self) -> Path:
        stop = self._notes("stopped")
        return (await InPlaceRestore(self.terms, self._restoring, self, stop, self.said.append).run(0))[1]


async def test_the_exchange_is_prepared_and_the_latest_wal_is_stored_before_the_stop() -> None:
    machine = Machine(await cluster_in(RUNNING), 4)
    assert await machine.go() == Path("kept")
    steps = "restored, settled, prepared, stored, stopped, read IDs, skipped IDs, resumed, removed, serves 8"
    assert ", ".join(machine.did) == steps


async def test_ctrl_c_after_the_exchange_says_that_the_cluster_is_restored(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(await cluster_in(RUNNING), 4)
    monkeypatch.setattr(machine, "wait_until_writable", AsyncMock(side_effect=asyncio.CancelledError))
    with pytest.raises(asyncio.CancelledError):
        await machine.go()
    assert "the cluster is restored. The previous data is kept in kept" in str(machine.said[-1])


@pytest.mark.parametrize(
    ("step", "failure"), [("wait_until_writable", RequestUnfinished("too slow")), ("resume", OSError("too slow"))]
)
async def test_no_failure_after_the_exchange_invites_a_retry(
    monkeypatch: pytest.MonkeyPatch, step: str, failure: Exception
) -> None:
    machine = Machine(await cluster_in(RUNNING), 4)
    monkeypatch.setattr(machine, step, AsyncMock(side_effect=failure))
    with pytest.raises(FailedAfterRestore, match=r"is restored.* kept in kept. Do not repeat.*too slow") as ended:
        await machine.go()
    assert (ended.value.retry, ended.value.exit_status, ended.value.hint_text) == (False, 74, "flightmode status")


async def test_a_failure_during_the_exchange_invites_no_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    exchange = Mock(side_effect=OSError("the directory can't be flushed"))
    monkeypatch.setattr(Machine, "_replacing", lambda _: nullcontext(exchange))
    with pytest.raises(FailedAfterRestore, match=r"may be restored.*can't be flushed"):
        await Machine(await cluster_in(RUNNING), 4).go()


async def test_a_failure_before_the_exchange_may_be_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = Machine(await cluster_in(RUNNING), 4)
    monkeypatch.setattr(machine, "pause", AsyncMock(side_effect=RequestUnfinished("too slow")))
    with pytest.raises(RequestUnfinished):
        await machine.go()


async def test_a_storage_that_takes_nothing_does_not_prevent_it() -> None:
    machine = Machine(await cluster_in(RUNNING), 4, is_full=True)
    assert await machine.go() == Path("kept")
    assert "only be in the kept directory: the storage is full" in machine.said[-1]


async def test_a_timeline_that_skips_no_number_is_refused() -> None:
    machine = Machine(await cluster_in(RUNNING), 3)
    with pytest.raises(MomentUnreachable, check=lambda error: error.changed_nothing):
        await machine.go()
    assert machine.did == ["restored", "removed"]


async def test_a_server_that_was_started_too_early_is_not_reported_as_restored() -> None:
    machine = Machine(await cluster_in(RUNNING), 4)
    machine.restarts = True
    with pytest.raises(RequestRefused, match="nothing was restored"):
        await machine.go()
    assert machine.did[-2:] == ["resumed", "removed"]
