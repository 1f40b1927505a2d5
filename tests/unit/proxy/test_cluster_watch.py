"""Tests the topology that the watcher gives the data path, across reloads and etcd's faults."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from flightmode.errors import StoreError, StoreUnknown
from flightmode.model.cluster.member import ClusterNode, NodeKind
from flightmode.model.wal.lsn import Lsn
from flightmode.proxy import cluster_watch
from flightmode.proxy.cluster_watch import ClusterWatcher
from flightmode.proxy.topology import TopologyUpdate
from flightmode.store import codec, keys
from flightmode.store.port import Put, StoreChange, StoreSnapshot
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.proxy.cluster_watch_setup import CLUSTER, Listener
from tests.unit.views import NODES, NOW_S, POLICY, STATE, member
from tests.wait import NEVER_S, WAIT_S


def put(cluster: MemoryCluster, name: str, *, admits_clients: bool = True) -> None:
    """Write a new member record for this standby."""
    record = codec.dump(replace(member("fra"), name=name, admits_clients=admits_clients))
    cluster.commit((), (Put(keys.member(CLUSTER, name), record),))


class Hanging(MemoryStore):
    """A store that answers reads, but whose watch hangs, as it does on a lost host."""

    async def watch(self, prefix: str, from_revision: int) -> AsyncIterator[tuple[StoreChange, ...]]:
        await asyncio.Event().wait()
        yield ()


@asynccontextmanager
async def watching(
    store: MemoryStore, listener: Listener, now_s: Callable[[], float] = lambda: NOW_S
) -> AsyncIterator[ClusterWatcher]:
    watcher = ClusterWatcher(lambda: store, CLUSTER, POLICY, now_s, listener)
    running = asyncio.create_task(watcher.run())
    try:
        yield watcher
    finally:
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running


@pytest.mark.asyncio
async def test_a_node_that_was_added_is_heard_of_by_another_way_and_no_other_is_forgotten() -> None:
    cluster, listener = MemoryCluster(), Listener()
    cluster.commit((), (Put(keys.state(CLUSTER), codec.dump(STATE)),))
    cluster.commit((), (Put(keys.member(CLUSTER, "ams"), codec.dump(member("ams"))),))
    before, after = MemoryStore(cluster), MemoryStore(cluster)
    async with watching(before, listener) as watcher:
        await listener.hears_of()
        put(cluster, "fra")
        put(cluster, "ber")
        await listener.hears_of("fra")
        count = len(listener.news)
        added = ClusterNode("ber", NodeKind.DATABASE, "10.0.0.4")
        watcher.request_reconnect(lambda: after, replace(POLICY, nodes=(*NODES, added)))
        await listener.hears_of("ber", "fra")
        assert all(news.standbys for news in listener.news[count:])
        with pytest.raises(StoreError):
            await before.read("")
        put(cluster, "ber", admits_clients=False)
        await listener.hears_of("fra")


@pytest.mark.slow
@pytest.mark.asyncio
async def test_a_watch_that_misses_a_renewal_is_not_waited_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(cluster_watch, "LOOK_EVERY_S", NEVER_S)
    cluster, listener = MemoryCluster(), Listener()
    cluster.commit((), (Put(keys.state(CLUSTER), codec.dump(STATE)),))
    moment_s = NOW_S
    async with watching(Hanging(cluster), listener, lambda: moment_s):
        await listener.hears(1)
        moment_s += POLICY.renew_every_s + 0.3
        async with asyncio.timeout(WAIT_S):
            # The first read notices the late renewal.  Only the quick polling makes the others.
            await listener.hears(3)


class Remembering(MemoryStore):
    """A store that rejects an answer older than an earlier one, as the etcd client does."""

    def __init__(self, clusters: list[MemoryCluster]) -> None:
        super().__init__(clusters[-1])
        self._clusters = clusters
        self._newest = 0

    async def read(self, prefix: str) -> StoreSnapshot:
        snapshot = self._clusters[-1].snapshot(prefix)
        if snapshot.revision < self._newest:
            raise StoreUnknown("the answer is from the past")
        self._newest = snapshot.revision
        return snapshot


def lead(cluster: MemoryCluster, name: str, term: int, renewal: int) -> None:
    """Write a lease renewal of this leader, and a member record that shows it as the primary."""
    state = replace(STATE, leader=name, term=term, renewal=renewal, sync=())
    leads = replace(member("ams"), name=name, term=term)
    cluster.commit((), (Put(keys.state(CLUSTER), codec.dump(state)),))
    cluster.commit((), (Put(keys.member(CLUSTER, name), codec.dump(leads)),))


async def told_after(second: Callable[[MemoryCluster, int], None]) -> list[TopologyUpdate]:
    """Return a proxy's topologies after an empty store replaces one in which fra led term 7.

    `second` writes to the new store once in each simulated second.
    """
    before, after, listener, moment_s = MemoryCluster(), MemoryCluster(), Listener(), NOW_S
    for renewal in range(100):
        lead(before, "fra", 7, renewal)
    clusters = [before]
    watcher = ClusterWatcher(lambda: Remembering(clusters), CLUSTER, POLICY, lambda: moment_s, listener)
    await watcher.refresh_topology()
    clusters.append(after)
    for number in range(20):
        moment_s += 1
        second(after, number)
        await watcher.refresh_topology()
    await watcher.close()
    return listener.news


@pytest.mark.asyncio
async def test_a_proxy_that_outlives_its_cluster_hears_of_the_next_one() -> None:
    """All nodes are lost, and a new cluster begins with a backup: `provision --from-backup`."""
    news = await told_after(lambda cluster, second: lead(cluster, "ams", 1, second))
    heard = [(each.life, each.term, each.primary) for each in news]
    assert (heard[0], heard[-1]) == ((0, 7, "fra"), (1, 1, "ams"))


@pytest.mark.asyncio
async def test_a_store_in_which_nobody_takes_writes_is_no_other_cluster() -> None:
    """The store came from an old backup, and the previous primary may still serve its clients."""
    news = await told_after(lambda cluster, _: put(cluster, "fra"))
    assert {(each.life, each.term, each.primary) for each in news} == {(0, 7, "fra")}


class Scripted(MemoryStore):
    """A store whose watch delivers each change only after the reads for the one before."""

    def __init__(self, cluster: MemoryCluster, writes: list[Put]) -> None:
        super().__init__(cluster)
        self._script = cluster, writes
        self.reads = 0
        self.ended = asyncio.Event()

    async def read(self, prefix: str) -> StoreSnapshot:
        self.reads += 1
        return await super().read(prefix)

    async def watch(self, prefix: str, from_revision: int) -> AsyncIterator[tuple[StoreChange, ...]]:
        cluster, writes = self._script
        self.reads = 0
        for write in writes:
            yield (StoreChange(write.key, write.value, cluster.commit((), (write,)).revision),)
            # A read of this store waits for nothing but turns of the event loop.
            for _ in range(20):
                await asyncio.sleep(0)
        self.ended.set()
        await asyncio.Event().wait()


def record(name: str, **changes: object) -> Put:
    return Put(keys.member(CLUSTER, name), codec.dump(member(name, **changes)))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("writes", "reads"),
    [
        pytest.param([record("wit", wall_s=float(at)) for at in range(5)], 1, id="the witness lives"),
        pytest.param([record("ams", wall_s=float(at)) for at in range(5)], 1, id="the primary lives"),
        pytest.param([record("ams", position=Lsn(at)) for at in range(5)], 5, id="the primary writes"),
        pytest.param([record("fra", wall_s=float(at)) for at in range(5)], 5, id="a standby's lag"),
        pytest.param([record("ams", parting=True)] * 5, 5, id="a stop stays announced"),
        pytest.param([record("ams"), record("ams", admits_clients=False), record("ams")], 3, id="news"),
        pytest.param([Put(keys.state(CLUSTER), codec.dump(STATE))] * 5, 5, id="renewals"),
    ],
)
@pytest.mark.asyncio
async def test_only_a_write_that_can_change_the_topology_costs_a_read(
    monkeypatch: pytest.MonkeyPatch, writes: list[Put], reads: int
) -> None:
    monkeypatch.setattr(cluster_watch, "LOOK_EVERY_S", NEVER_S)
    monkeypatch.setattr(cluster_watch, "_LATE_S", NEVER_S)
    cluster = MemoryCluster()
    cluster.commit((), (Put(keys.state(CLUSTER), codec.dump(STATE)),))
    store = Scripted(cluster, writes)
    async with watching(store, Listener()), asyncio.timeout(WAIT_S):
        await store.ended.wait()
    assert store.reads == reads
