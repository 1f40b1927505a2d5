"""A real etcd grows from one member to three, and accepts writes throughout."""

import asyncio
import time

import pytest

from flightmode.errors import RequestUnfinished
from flightmode.provision.rollout.reconcile_etcd_members import add_member, list_members, promote_learners
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Put
from tests.integration.etcd_cluster import ETCD, EtcdCluster
from tests.integration.etcd_joining_setup import NODES, config_of

pytestmark = [
    pytest.mark.timing,
    pytest.mark.integration,
    pytest.mark.skipif(not ETCD, reason="etcd is not installed"),
]


async def test_one_member_that_is_left_becomes_three_and_takes_writes_all_the_while() -> None:
    cluster = EtcdCluster(3)
    store = EtcdStore(cluster.endpoints()[:1], cluster.client_tls(), clock=time.monotonic)
    config, written, ended = config_of(cluster), 0, asyncio.Event()

    async def writes() -> None:
        """Write continuously.  An outage would exceed the store's deadline and fail a write."""
        nonlocal written
        while not ended.is_set():
            await store.commit((), (Put("/a", str(written).encode()),))
            written += 1
            await asyncio.sleep(0.01)

    try:
        await cluster.begin(0)
        writing = asyncio.create_task(writes())
        for i in (1, 2):
            await add_member(store.members, config, NODES[i])
            before = written
            with pytest.raises(RequestUnfinished, match="no contact from"):
                await promote_learners(store.members, config, [NODES[i]], within_s=1.0)
            assert written > before, "a member that never starts is in nobody's way"
            cluster.join(i, [*range(i)])
            await promote_learners(store.members, config, [NODES[i]], within_s=30.0)
        ended.set()
        await writing
        known = await list_members(store.members)
        assert {each.name for each in known} == {*NODES}
        assert not any(each.learner for each in known)
        cluster.kill(0)
        await cluster.wait_healthy(1)
    finally:
        ended.set()
        await store.close()
        await cluster.close()
