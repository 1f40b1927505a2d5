"""A real member with damaged data returns by itself, and never as the one that it has forgotten."""

import asyncio
import shutil
import time
from collections.abc import AsyncIterator

import pytest

from flightmode.config.derived.derived_values import etcd_endpoints
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.errors import StoreError
from flightmode.pki import client_context
from flightmode.provision.rollout.reconcile_etcd_members import add_member, list_members, withdraw_seat
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Put
from tests.integration.guarded_etcd import DAMAGE, boot_etcd, damage_etcd, wait_for_voters
from tests.integration.live_cluster import Live, needs_servers, unborn
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.hosts, needs_servers]


async def boot(here: Live, name: str, prepared_id: int = 0) -> None:
    await here.lab.power_on(name)
    await boot_etcd(here.cluster, name, "--snapshot-count=50", prepared_id=prepared_id)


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


@pytest.mark.parametrize("lost", [("fra",), NODES], ids=["alone", "with all"])
async def test_a_member_returns_whose_log_and_database_went_back_together(here: Live, lost: tuple[str, ...]) -> None:
    """A leader that knows what the member has confirmed makes it panic.  A new leader just sends the rest."""
    before, data, earlier = await wait_for_voters(here.cluster), here.home("fra") / "etcd", here.home("fra") / "earlier"
    await here.lab.power_off("fra")
    shutil.copytree(data, earlier)
    await count_keys(here, "ams")
    await boot(here, "fra")
    await count_keys(here, "fra", range(120, 150))
    for name in lost:
        await here.lab.power_off(name)
    shutil.rmtree(data / "member")
    (earlier / "member").rename(data / "member")
    began_s = time.monotonic()
    await asyncio.gather(*(boot(here, name) for name in lost))
    after = await wait_for_voters(here.cluster)
    assert await count_keys(here, "fra") == 150
    print(f"FIGURE went back, {lost}: back after {time.monotonic() - began_s:.0f} s, new: {after != before}")
    assert (after != before) == ("is out of range" in here.log("fra", "etcd")) == (len(lost) == 1)


async def check_old_machine_stays_out(here: Live) -> None:
    """Boot a machine that was lost in the middle of its own repair."""
    known, told = await list_members(here.cluster.etcd_members), len(here.log("fra", "etcd"))
    (here.home("fra") / "guard/rejoining").touch()
    await boot(here, "fra")
    await until(lambda: "\n" in here.log("fra", "etcd")[told:], "the guard to decide")
    assert "so it stays out" in here.log("fra", "etcd")[told:]
    await here.lab.power_off("fra")
    assert await list_members(here.cluster.etcd_members) == known


async def test_a_replaced_machine_stays_out_and_its_successor_still_repairs_itself(here: Live) -> None:
    members, data = here.cluster.etcd_members, here.home("fra") / "etcd"
    await here.lab.power_off("fra")
    damage_etcd(data, "gone")
    await members.remove(await add_member(members, here.cluster.config, "fra"))
    await withdraw_seat(members, "fra")
    await check_old_machine_stays_out(here)
    successor = await add_member(members, here.cluster.config, "fra")
    await check_old_machine_stays_out(here)
    await boot(here, "fra", successor)
    assert (await wait_for_voters(here.cluster))["fra"] == successor
    await here.lab.power_off("fra")
    damage_etcd(data, "gone")
    await check_old_machine_stays_out(here)
    await boot(here, "fra", successor)
    assert (await wait_for_voters(here.cluster))["fra"] != successor
    assert await count_keys(here, "fra") == 120
