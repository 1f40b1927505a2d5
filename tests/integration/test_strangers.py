"""Requests to the API cost the leader nothing, and don't delay the proxies that use it."""

import asyncio
import ssl
import statistics
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial

import aiohttp
import pytest
import pytest_asyncio

from flightmode.config import etcd_endpoints, locations_of
from flightmode.config.derived.derived_values import api_url
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.errors import FenceError
from flightmode.fence.client import FenceClient
from flightmode.pki import client_context
from flightmode.proxy.cluster_watch import ClusterWatcher
from flightmode.proxy.topology import TopologyUpdate
from flightmode.store.etcd import EtcdStore
from tests.integration.live_cluster import Live, Shared, needs_servers
from tests.wait import until

pytestmark = [
    pytest.mark.timing,
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(240),
    pytest.mark.asyncio(loop_scope="module"),
    needs_servers,
]
CROWD = 190
WATCHED_S = 5.0
TURNS = 3
SWITCHOVERS = 4


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared() -> AsyncIterator[Shared]:
    made = Shared(LoopbackLab)
    yield made
    await made.close()


async def least_s(here: Live, leader: str) -> float:
    """Watch the leader's fence for `WATCHED_S`, and return the least permission that was left."""
    fence = FenceClient(locations_of(here.cluster.config, leader).fence_socket)
    left_s, ends_s = [], time.monotonic() + WATCHED_S
    while time.monotonic() < ends_s:
        with suppress(FenceError):
            seen = await fence.status()
            if seen.deadline_s is not None:
                left_s.append(seen.deadline_s - time.clock_gettime(time.CLOCK_BOOTTIME))
        await asyncio.sleep(0.02)
    return min(left_s)


@asynccontextmanager
async def crowd(here: Live, node: str) -> AsyncIterator[list[int]]:
    """Run clients without a certificate that poll /status.  Yield their HTTP status codes."""
    answers: list[int] = []
    tls = ssl.create_default_context(cafile=str(here.cluster.directory / "operator" / "ca.crt"))
    url = f"{api_url(here.cluster.config, node)}/status"

    async def ask(session: aiohttp.ClientSession) -> None:
        while True:
            try:
                async with session.get(url) as answer:
                    await answer.read()
                    answers.append(answer.status)
            except aiohttp.ClientError, OSError, TimeoutError:
                await asyncio.sleep(0.1)

    connector = aiohttp.TCPConnector(ssl=tls, limit=0)
    timeout = aiohttp.ClientTimeout(total=10.0)
    async with aiohttp.ClientSession(connector=connector, timeout=timeout) as session:
        asking = [asyncio.create_task(ask(session)) for _ in range(CROWD)]
        try:
            yield answers
        finally:
            for each in asking:
                each.cancel()
            await asyncio.gather(*asking, return_exceptions=True)


async def asked_from(address: str, here: Live, node: str) -> int:
    """Return the HTTP status of /primary for a load balancer at this source address."""
    tls = ssl.create_default_context(cafile=str(here.cluster.directory / "operator" / "ca.crt"))
    connector = aiohttp.TCPConnector(ssl=tls, local_addr=(address, 0))
    timeout = aiohttp.ClientTimeout(total=10.0)
    url = f"{api_url(here.cluster.config, node)}/primary"
    async with (
        aiohttp.ClientSession(connector=connector, timeout=timeout) as session,
        session.get(url) as answer,
    ):
        return answer.status


async def test_a_crowd_of_strangers_takes_nothing_from_the_leader_s_permission(here: Live) -> None:
    """Compare medians of several turns: a stall spoils one turn, but a crowd would spoil all."""
    leader = (await here.whole()).state.leader
    alone_s, crowded_s = [], []
    for _ in range(TURNS):
        alone_s.append(await least_s(here, leader))
        async with crowd(here, leader) as answers:
            await until(lambda answers=answers: len(answers) > 0, "a stranger to be answered")
            crowded_s.append(await least_s(here, leader))
            balancer = await asked_from("127.0.0.77", here, leader)
        print(f"least permission: {alone_s[-1]:.2f} s, with strangers {crowded_s[-1]:.2f} s")
        print(f"{len(answers)} answers to {CROWD} strangers")
        assert set(answers) == {403}
        assert balancer == 200
    assert statistics.median(crowded_s) > statistics.median(alone_s) - 0.5


@asynccontextmanager
async def hearing(here: Live, urls: tuple[str, ...]) -> AsyncIterator[dict[str, float]]:
    """Watch these URLs as a proxy does.  Yield when it first saw each node as the primary."""
    heard: dict[str, float] = {}

    def hear(news: TopologyUpdate) -> None:
        if news.writable_node is not None:
            heard.setdefault(news.writable_node, time.monotonic())

    tls = client_context(here.cluster.directory / "operator", "client")
    connect = partial(EtcdStore, urls, tls, clock=time.monotonic)

    def now_s() -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    watcher = ClusterWatcher(connect, "demo", here.cluster.policy, now_s, hear)
    watching = asyncio.create_task(watcher.run())
    try:
        await until(lambda: bool(heard), "the first news")
        yield heard
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        await watcher.close()


async def test_a_proxy_hears_of_a_new_primary_as_soon_from_a_node_as_from_etcd(here: Live) -> None:
    config, later_s = here.cluster.config, []
    nodes = tuple(api_url(config, name) for name in config.nodes)
    async with hearing(here, nodes) as by_nodes, hearing(here, etcd_endpoints(config)) as by_etcd:
        for _ in range(SWITCHOVERS):
            standby = (await here.whole()).standby_name
            by_nodes.clear()
            by_etcd.clear()
            await here.done("switchover", "--to", standby)
            await until(lambda to=standby: to in by_nodes and to in by_etcd, "both to hear of it")
            later_s.append(by_nodes[standby] - by_etcd[standby])
    print("heard from a node later than from etcd by", [f"{1000 * each:.0f} ms" for each in later_s])
    assert statistics.median(later_s) < 0.1
