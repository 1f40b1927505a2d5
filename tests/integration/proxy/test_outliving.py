"""A running proxy finds a new cluster that was created at the addresses of its lost one."""

import asyncio
import shutil
import time
from contextlib import suppress
from dataclasses import replace
from functools import partial

import pytest

from flightmode.proxy.cluster_watch import ClusterWatcher
from flightmode.proxy.detect_new_cluster import AFTER_S
from flightmode.store import codec, keys
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Put, Store
from tests.integration.etcd_cluster import ETCD, EtcdCluster
from tests.unit.proxy.cluster_watch_setup import CLUSTER, Listener
from tests.unit.views import POLICY, STATE, member
from tests.wait import WAIT_S, until

pytestmark = [pytest.mark.integration, pytest.mark.skipif(not ETCD, reason="no etcd"), pytest.mark.slow]


async def leads(store: Store, name: str, term: int) -> None:
    """Write the records of a leader that accepts writes and renews its lease, until cancelled."""
    renewal = 0
    while True:
        renewal += 1
        state = replace(STATE, leader=name, term=term, renewal=renewal, sync=())
        says = replace(member("ams"), name=name, term=term)
        puts = {keys.state(CLUSTER): state, keys.member(CLUSTER, name): says}
        await store.commit((), tuple(Put(key, codec.dump(each)) for key, each in puts.items()))
        await asyncio.sleep(0.02)


@pytest.mark.asyncio
async def test_a_proxy_hears_of_the_cluster_that_took_the_place_of_its_own() -> None:
    heard, slept_s = Listener(), 0.0

    async def is_told_of(name: str) -> bool:
        return bool(heard.news) and heard.news[-1].primary == name

    async with EtcdCluster(1) as etcd:
        connect = partial(EtcdStore, etcd.endpoints(), etcd.client_tls(), clock=time.monotonic)
        watcher = ClusterWatcher(connect, CLUSTER, POLICY, lambda: time.monotonic() + slept_s, heard)
        watching = asyncio.create_task(watcher.run())
        for name, term in (("fra", 7), ("ams", 1)):
            store = connect(deadline_s=WAIT_S)
            leading = asyncio.create_task(leads(store, name, term))
            await until(partial(is_told_of, name), f"the proxy goes to {name}")
            leading.cancel()
            with suppress(asyncio.CancelledError):
                await leading
            await store.close()
            if name == "fra":
                etcd.kill(0)
                shutil.rmtree(etcd.data_dir(0))
                await etcd.begin(0)
                slept_s = AFTER_S
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        await watcher.close()
    assert [heard.news[0].term, heard.news[-1].term] == [7, 1]
