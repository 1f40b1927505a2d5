"""Tests the etcd write that begins an in-place restore, which is never left half done (S11)."""

import asyncio
from dataclasses import replace

import pytest

from flightmode.errors import RequestRefused, RequestWrong, StoreUnknown
from flightmode.model.cluster import ClusterState, Mode, Pause
from flightmode.operations.backups.restore_in_place import Terms, to_its_end, whole_at
from flightmode.store import codec, keys
from flightmode.store.port import Compare, Op, Put, Txn
from simulator.memory.store import MemoryCluster, MemoryStore

PAUSED = ClusterState("1", 7, "ams", Mode.SYNC, ("fra",), 1, "test", 0.0, pause=Pause(1e12, "ada"))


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
    terms = Terms("ams", "main", ("ams", "fra"), store)
    assert await terms.begin(7, 0.0) == 8
    state, _ = await terms.now()
    assert (state.term, state.mode, state.passed_over) == (8, Mode.SOLO, ("fra",))


@pytest.mark.parametrize(
    "found", [replace(PAUSED, leader="fra", term=8), replace(PAUSED, pause=None)]
)
async def test_nothing_is_changed_once_somebody_else_leads_or_the_pause_is_over(
    found: ClusterState,
) -> None:
    terms = Terms("ams", "main", ("ams", "fra"), MemoryStore(await cluster_in(found)))
    with pytest.raises(RequestRefused, match="nothing was changed"):
        await terms.begin(7, 0.0)
    assert (await terms.now())[0] == found


async def test_ctrl_c_does_not_leave_half_of_it() -> None:
    began, may_end, told = asyncio.Event(), asyncio.Event(), list[object]()

    async def work() -> str:
        began.set()
        await may_end.wait()
        return "done"

    task = asyncio.create_task(to_its_end(work(), told.append))
    await began.wait()
    task.cancel()
    await asyncio.sleep(0)
    assert not task.done()
    may_end.set()
    assert await task == "done"
    assert len(told) == 1


def test_the_whole_cluster_goes_back_only_if_a_person_means_that() -> None:
    """A user who types `--in-place --table orders` wants to restore one table, not the cluster."""
    assert whole_at(100.0, None) == 100.0
    with pytest.raises(RequestWrong, match="to restore only orders"):
        whole_at(100.0, ["orders"])
    with pytest.raises(RequestWrong, match="needs --at"):
        whole_at(None, None)
