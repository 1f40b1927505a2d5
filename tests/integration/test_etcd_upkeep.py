"""The leader's agent repairs a real etcd that is over its quota, one member at a time."""

import asyncio
import time
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from flightmode.agent.etcd_upkeep import Keeper
from flightmode.errors import StoreUnknown
from flightmode.store.etcd import EtcdStore
from flightmode.store.etcd_members import EtcdHealth
from flightmode.store.etcd_placement import EtcdPlacement
from flightmode.store.etcd_upkeep import EtcdUpkeep
from flightmode.store.port import Put
from tests.integration.etcd_cluster import ETCD, EtcdCluster
from tests.unit.decide.views import leader, store

pytestmark = [
    pytest.mark.integration,
    pytest.mark.skipif(not ETCD, reason="etcd is not installed"),
]

QUOTA = 16 << 20
NODES = ("ams", "fra", "wit")


@pytest_asyncio.fixture
async def etcd() -> AsyncIterator[EtcdCluster]:
    cluster = EtcdCluster(3, args=(f"--quota-backend-bytes={QUOTA}",))
    try:
        await cluster.start()
        yield cluster
    finally:
        await cluster.close()


@pytest_asyncio.fixture
async def here(etcd: EtcdCluster) -> AsyncIterator[EtcdStore]:
    # A busy machine takes its time with so much data.
    tls = etcd.client_tls()
    client = EtcdStore(etcd.endpoints(), tls, clock=time.monotonic, deadline_s=20.0)
    try:
        yield client
    finally:
        await client.close()


class Watched(EtcdUpkeep):
    """Notes who closed gaps, and who led etcd then."""

    def __init__(self, store: EtcdStore, nodes: dict[str, str]) -> None:
        super().__init__(store.members, nodes, QUOTA)
        self.closed: list[tuple[str, str | None]] = []

    async def defragment(self, node: str) -> None:
        before = await self.look()
        assert len(before.members) == len(NODES), "somebody else is busy"
        self.closed.append((node, before.leader))
        await super().defragment(node)


async def fill(here: EtcdStore) -> None:
    """One key, written again and again: etcd keeps each revision of it."""
    for turn in range(200):
        await here.commit((), (Put("/big", bytes([turn]) * (400 << 10)),))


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
    upkeep = Watched(here, nodes)
    keeper = Keeper(upkeep, EtcdPlacement(here.members, nodes))
    with pytest.raises(StoreUnknown, match="space exceeded"):
        await fill(here)
    assert (await here.read("/big")).entries, "it still answers reads"
    refused = leader(store=store(reachable=False))
    async with asyncio.timeout(60):
        while True:
            await keeper.step(refused)
            if not keeper.seen.full:
                break
    await here.commit((), (Put("/big", b"small"),))
    assert {node for node, _ in upkeep.closed} == set(NODES)
    assert all(node != led for node, led in upkeep.closed)
