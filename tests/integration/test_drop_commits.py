"""A storage lists commits that it can't give.  Only --drop-commits lets the cluster go on without them (S14, S15)."""

import asyncio
import os
import shutil
import signal
import time
from dataclasses import dataclass, replace
from pathlib import Path

import pytest

from flightmode.config import etcd_endpoints
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.cluster.old_sentences import FORCED
from flightmode.pki import client_context
from flightmode.process import run_program
from flightmode.store import codec, keys
from flightmode.store.etcd import EtcdStore
from flightmode.store.port import Put
from tests.integration.backups_setup import backed_up, restored
from tests.integration.cli_on_a_cluster_setup import misses
from tests.integration.forced_failover_with_backups_setup import write_and_store
from tests.integration.forgetful_disk_setup import find_lost, pay
from tests.integration.live_cluster import Live, live, needs_servers
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]

_FORCE = ("failover", "--accept-data-loss", "--yes", "--to")


@dataclass(frozen=True)
class Damage:
    """A damaged segment in the storage, and the ledgers of the rows before it and in it."""

    before: set[str]
    within: set[str]
    path: Path
    sound: bytes


async def create_tables(here: Live) -> None:
    await backed_up(here)
    await here.whole()
    await here.sql("ams", "CREATE TABLE payments (id uuid DEFAULT gen_random_uuid())")
    await here.sql("ams", "CREATE TABLE orders (a text); CREATE TABLE later ()")


async def pay_and_damage(here: Live, leader: str) -> Damage:
    """Store two segments with rows, and damage the second.  The leader and the witness's store are then down."""
    before = await pay(here, leader)
    await write_and_store(here, leader, "sound", 1)
    await here.sql(leader, "INSERT INTO later DEFAULT VALUES")
    ((name,),) = await here.sql(leader, "SELECT pg_walfile_name(pg_current_wal_lsn())")
    within = await pay(here, leader)
    await write_and_store(here, leader, "damaged", 1)
    (path,) = await until(lambda: list((here.cluster.directory / "repository").rglob(f"{name}-*")), "the segment")
    await here.lab.power_off(leader)
    os.kill(here.pid("wit", "wal"), signal.SIGKILL)
    damage = Damage(before, within, path, path.read_bytes())
    path.write_bytes(bytes(len(damage.sound)))
    return damage


async def lose_lone_leader(here: Live) -> Damage:
    await create_tables(here)
    await here.lab.power_off("fra")
    damage = await pay_and_damage(here, "ams")
    await here.cluster.power_on("fra")
    await misses(here, "ams", ", which had no synchronous standby, is silent")
    return damage


async def refuse_and_drop(here: Live, node: str, damage: Damage) -> None:
    refused = await here.types(*_FORCE, node)
    print(refused.err)
    assert refused.status != 0
    assert "add --drop-commits" in " ".join(refused.err.split())
    assert "Going on" not in refused.err, "the first preview shows the loss"
    assert await here.sql(node, "SELECT pg_is_in_recovery()") == [(True,)]

    forced = await here.done(*_FORCE, node, "--drop-commits")
    print(forced.err, forced.out)
    announced, _ = " ".join(forced.err.split()).split("Going on because of --yes")
    assert "storage has WAL up to" in announced
    assert "unknown what the witness has" in announced
    assert await find_lost(here, damage.before, node) == (node, 0)
    assert await find_lost(here, damage.within, node) == (node, len(damage.within))

    ledger = damage.before | await pay(here, node)
    await write_and_store(here, node, "new", 1)
    await restored(here, node, "--table", "payments", "--into", "newest")
    assert {row for (row,) in await here.sql(node, "SELECT id::text FROM newest.payments")} == ledger


async def test_a_leader_that_was_reset_waits_until_a_person_drops_the_commits() -> None:
    async with live(LoopbackLab, backups=True) as here:
        await create_tables(here)
        await asyncio.gather(*map(here.lab.power_off, ("ams", "fra")))
        data, snapshot = here.home("ams") / "data", here.home("ams") / "snapshot"
        assert (await run_program(("/bin/cp", "-a", str(data), str(snapshot)), {})).status == 0
        await here.cluster.power_on("ams")
        await find_lost(here, set(), "ams")
        damage = await pay_and_damage(here, "ams")
        shutil.rmtree(data)
        snapshot.rename(data)
        await here.cluster.power_on("ams")
        print((await here.tells("FM634", exits=1)).out)
        await refuse_and_drop(here, "ams", damage)


async def test_a_forced_failover_drops_only_the_commits_that_it_cannot_get() -> None:
    async with live(LoopbackLab, backups=True) as here:
        await refuse_and_drop(here, "fra", await lose_lone_leader(here))


async def test_a_forced_claimant_that_has_booted_waits_until_the_storage_is_repaired() -> None:
    async with live(LoopbackLab, backups=True) as here:
        damage = await lose_lone_leader(here)
        # Only milliseconds lie between a claim and its promotion, so the test writes the claim itself.
        old = (await here.picture()).state
        claim = replace(old, term=old.term + 1, leader="fra", previous="ams", reason=f"operator{FORCED}")
        claim = replace(claim, passed_over=("ams",), timeline=3)
        os.kill(here.pid("fra", "agent"), signal.SIGKILL)
        tls = client_context(here.cluster.directory / "operator", "client")
        store = EtcdStore(etcd_endpoints(here.cluster.config), tls, clock=time.monotonic)
        try:
            await store.read(keys.state("demo"))
            await store.commit((), (Put(keys.state("demo"), codec.dump(claim)),))
        finally:
            await store.close()
        await here.lab.power_off("fra")
        await here.cluster.power_on("fra")
        await here.tells("FM634", exits=1)
        assert await here.sql("fra", "SELECT pg_is_in_recovery()") == [(True,)]
        damage.path.write_bytes(damage.sound)
        assert await find_lost(here, damage.before | damage.within, "fra") == ("fra", 0)
