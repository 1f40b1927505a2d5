"""A real member with damaged data returns by itself, and never as the one that it has forgotten."""

import asyncio
import time
from collections.abc import AsyncIterator

import pytest

from flightmode.config.derived_values import etcd_endpoints
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.errors import StoreError
from flightmode.pki import client_context
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Put
from tests.integration.guarded_etcd import DAMAGE, boot_etcd, damage_etcd, wait_for_voters
from tests.integration.live_cluster import Live, needs_servers, unborn
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.hosts, needs_servers]


async def boot(here: Live, name: str) -> None:
    await here.lab.power_on(name)
    await boot_etcd(here.cluster, name, "--snapshot-count=50")


async def count_keys(here: Live, name: str, add: range = range(0)) -> int:
    """Write and read through that node's member."""
    url = dict(zip(here.cluster.config.nodes, etcd_endpoints(here.cluster.config), strict=True))[name]
    store = EtcdStore((url,), client_context(here.home("operator"), "client"), clock=time.monotonic)

    async def count() -> int:
        for number in add:
            await store.commit((), (Put(f"/filler/{number}", b"x"),))
        return len((await store.read("/filler/")).entries)

    try:
        return int(await until(count, "etcd answers", not_yet=StoreError))
    finally:
        await store.close()


@pytest.fixture
async def here() -> AsyncIterator[Live]:
    async with unborn(NamespaceLab) as made:
        await asyncio.gather(*(boot(made, name) for name in NODES))
        await wait_for_voters(made.cluster)
        await count_keys(made, "fra", range(120))
        await until((made.home("fra") / "guard/served").exists, "the guard has noted the member")
        yield made


@pytest.mark.parametrize("how", DAMAGE)
async def test_the_member_returns_with_all_keys(here: Live, how: str) -> None:
    before = await wait_for_voters(here.cluster)
    await here.lab.power_off("fra")
    damage_etcd(here.home("fra") / "etcd", how)
    began_s = time.monotonic()
    await boot(here, "fra")
    after = await wait_for_voters(here.cluster)
    print(f"FIGURE {how}: back after {time.monotonic() - began_s:.0f} s, new: {after != before}")
    # This young log reaches back to the beginning, so etcd may do without its snapshots.
    assert after["fra"] != before["fra"] or how == "snapshots of NULs"
    assert await count_keys(here, "fra") == 120


async def test_a_member_that_forgot_does_not_help_an_outdated_one_to_a_majority(here: Live) -> None:
    before = await wait_for_voters(here.cluster)
    await here.lab.power_off("wit")
    await count_keys(here, "fra", range(120, 150))
    for name in ("ams", "fra"):
        await here.lab.power_off(name)
    damage_etcd(here.home("fra") / "etcd", "gone")
    await boot(here, "fra")
    await until(lambda: "waiting for a majority" in here.log("fra", "etcd"), "fra waits")
    await boot(here, "wit")
    await boot(here, "ams")
    after = await wait_for_voters(here.cluster)
    assert [name for name in NODES if after[name] != before[name]] == ["fra"]
    assert await count_keys(here, "fra") == 150
