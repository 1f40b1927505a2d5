"""The leader's agent repairs a real etcd that is over its quota, one member at a time."""

import asyncio
import time
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from flightmode.agent.etcd_upkeep import EtcdSpaceKeeper
from flightmode.errors import StoreUnknown
from flightmode.model.cluster.etcd_space import EtcdSpace
from flightmode.store.etcd import EtcdStore
from flightmode.store.etcd_leader_placement import EtcdPlacement
from flightmode.store.etcd_maintenance import EtcdUpkeep
from flightmode.store.etcd_members import EtcdHealth
from flightmode.store.port import Put
from tests.integration.etcd_cluster import ETCD, EtcdCluster
from tests.unit.decide.views import leader, store
from tests.wait import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.integration,
    pytest.mark.skipif(not ETCD, reason="etcd is not installed"),
]

QUOTA = 16 << 20
NODES = ("ams", "fra", "wit")
COMPACTED = "finished scheduled compaction"


@pytest_asyncio.fixture
async def etcd() -> AsyncIterator[EtcdCluster]:
    # With the usual second, a busy machine causes elections, and those fail calls.
    cluster = EtcdCluster(3, args=(f"--quota-backend-bytes={QUOTA}", "--election-timeout=5000"))
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.close()


@pytest_asyncio.fixture
async def here(etcd: EtcdCluster) -> AsyncIterator[EtcdStore]:
    # A busy machine needs seconds for these large values.
    tls = etcd.client_tls()
    client = EtcdStore(etcd.endpoints(), tls, clock=time.monotonic, deadline_s=20.0)
    try:
        yield client
    finally:
        await client.close()


class Watched(EtcdUpkeep):
    """Records each defragmented member, and etcd's leader at that time."""

    def __init__(self, etcd: EtcdCluster, store: EtcdStore, nodes: dict[str, str]) -> None:
        super().__init__(store.members, nodes, QUOTA)
        self._etcd = etcd
        self.closed: list[tuple[str, str | None]] = []

    async def compact(self) -> None:
        """Wait for all members.  etcd waits only for one, and this test never pauses."""
        await super().compact()
        await until(
            lambda: all(COMPACTED in self._etcd.log(i) for i in range(len(NODES))),
            "every member has compacted",
        )

    async def defragment(self, node: str) -> None:
        before = await self.measure_sizes()
        assert len(before.members) == len(NODES), "another member is busy"
        self.closed.append((node, before.leader))
        await super().defragment(node)


async def fill(here: EtcdStore) -> None:
    """Write one key until etcd is full.  etcd keeps each revision of it."""
    for turn in range(200):
        await here.commit((), (Put("/big", bytes([turn]) * (400 << 10)),))


async def all_are_full(here: EtcdStore) -> bool:
    """Whether each member has applied the alarm, and so all writes before it."""
    health = await here.members.health()
    return all(isinstance(one, EtcdHealth) and one.full for one in health.values())


def all_know_the_leader(room: EtcdSpace) -> bool:
    """After a move of the leadership, the third member may know no leader for a moment."""
    return room.leader is not None and len(room.members) == len(NODES)


async def test_what_is_forgotten_may_be_forgotten_again(here: EtcdStore) -> None:
    await here.commit((), (Put("/a", b"1"),))
    health = await here.members.health()
    revision = max(one.revision for one in health.values() if isinstance(one, EtcdHealth))
    await here.members.compact(revision)
    await here.members.compact(revision)
    with pytest.raises(StoreUnknown, match="future revision"):
        await here.members.compact(revision + 100)


async def test_an_etcd_over_its_quota_is_opened_again(etcd: EtcdCluster, here: EtcdStore) -> None:
    nodes = dict(zip(etcd.endpoints(), NODES, strict=True))
    upkeep = Watched(etcd, here, nodes)
    keeper = EtcdSpaceKeeper(upkeep, EtcdPlacement(here.members, nodes))
    with pytest.raises(StoreUnknown, match="space exceeded"):
        await fill(here)
    assert (await here.read("/big")).entries, "it still answers reads"
    await until(lambda: all_are_full(here), "every member has the alarm")
    refused = leader(store=store(reachable=False))
    # The members' files grow by different steps, and one that still has room is left alone.
    tight = {each.node for each in (await upkeep.measure_sizes()).members if each.size >= QUOTA * 3 / 4}
    assert tight
    async with asyncio.timeout(60):
        while True:
            await until(upkeep.measure_sizes, "all members know the leader", holds=all_know_the_leader)
            await keeper.step(refused)
            if not keeper.seen.full:
                break
    await here.commit((), (Put("/big", b"small"),))
    assert {node for node, _ in upkeep.closed} >= tight
    assert all(node != led for node, led in upkeep.closed)
