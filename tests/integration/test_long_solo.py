"""While the standby is away, the witness gets slow, the first storage dies, and then both storages refuse WAL."""

import asyncio
import os
import shutil
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from chaos import disks
from flightmode.backups.rules.second_storage import describe_second_shortfall
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.config_files import chown_to_node_user
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.backups_setup import by_superuser, listed, restored
from tests.integration.cli_on_a_cluster_setup import misses
from tests.integration.live_cluster import BIN, FORGETFUL, Live, needs_servers
from tests.integration.server_dirs import with_logs
from tests.wait import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timing,
    pytest.mark.timeout(600),
    needs_servers,
    pytest.mark.skipif(disks.missing() is not None, reason="a small disk is needed"),
    pytest.mark.skipif(not (shutil.which("strace") and shutil.which("cc")), reason="strace and cc are needed"),
]

_HOLD = "SELECT restart_lsn - '0/0' FROM pg_replication_slots WHERE slot_name = 'archive_hold' AND wal_status <> 'lost'"
_TWO_DISKS = "so they are on two disks"


@dataclass
class SoloShop:
    """A cluster without its standby, and the ledger of its acknowledged rows."""

    here: Live
    first: Path
    second: Path
    ledger: set[int] = field(default_factory=set)

    async def pay(self) -> float:
        """Commit a row, and return how long that took."""
        number, began_s = len(self.ledger), time.monotonic()
        await self.here.sql("ams", f"INSERT INTO payments VALUES ({number})")
        self.ledger.add(number)
        return time.monotonic() - began_s

    async def check_ledger(self, node: str, table: str) -> None:
        found = {number for (number,) in await self.here.sql(node, f"SELECT number FROM {table}")}
        print(f"{table} on {node} has {len(found)} of {len(self.ledger)} rows")
        assert found == self.ledger


@asynccontextmanager
async def open_solo_shop() -> AsyncIterator[SoloShop]:
    """The primary's disk is so small that its slots keep 256 MB."""
    async with with_logs(LoopbackLab(NODES)) as lab:
        first, second = lab.scratch_dir / "first", lab.scratch_dir / "second"
        for each in (first, second):
            each.mkdir()
            chown_to_node_user(each)
        backups = (
            f'[backup]\nkind = "directory"\npath = "{first}"\narchive_every_s = 10\nevery_hours = 0.1\n'
            f'[backup.second]\nkind = "directory"\npath = "{second}"\n'
        )
        try:
            async with DemoCluster(lab, BIN, parameters=FORGETFUL, backups=backups) as cluster:
                here = Live(cluster, lab, cluster.write_operator_toml())
                disks.Disks(lab.scratch_dir, ["ams"], 1024).put_under("ams", here.home("ams"))
                await cluster.start()
                await cluster.make_database()
                await cluster.run_sql_as_superuser("ams", "GRANT pg_monitor TO app")
                await here.sql("ams", "CREATE TABLE payments (number int)")
                await here.whole()
                await lab.power_off("fra")
                await here.tells(_TWO_DISKS)
                yield SoloShop(here, first, second)
        finally:
            await lab.power_off("ams")
            disks.unmount_all(lab.scratch_dir)


async def check_slow_witness(shop: SoloShop) -> None:
    delay = ("-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=700000")
    store, took_s, began_s = str(shop.here.pid("wit", "wal")), list[tuple[float, float]](), time.monotonic()
    tracer = await asyncio.create_subprocess_exec("strace", "-fq", "-o", os.devnull, *delay, "-p", store)
    try:
        while (at_s := time.monotonic() - began_s) < 25:
            took_s.append((at_s, await shop.pay()))
        told = await shop.here.printed()
    finally:
        tracer.terminate()
        await tracer.wait()
    slow = [at_s for at_s, each_s in took_s if each_s >= 0.7]
    print(f"{len(slow)} of {len(took_s)} commits took 0.7 s or more, the last after {max(slow):.1f} s: {told}")
    assert "on one disk: the witness wit is too slow" in told
    assert max(slow) < 13


async def check_dead_first_storage(shop: SoloShop) -> None:
    """The steward's clock is put ahead until the next backup is due."""
    here, home = shop.here, shop.here.lab.scratch_dir

    def is_complete(found: Any) -> bool:
        return describe_second_shortfall(found) is None

    old = (await listed(here, is_complete, "the copy of the first backup"))["second"]["newest_backup"]
    source, clock = Path(__file__).with_name("clock_shim.c"), home / "clock"
    await asyncio.to_thread(subprocess.run, ["cc", "-shared", "-fPIC", "-o", home / "clock.so", source], check=True)
    steward = here.cluster.find_process("ams", "steward")
    steward.terminate()
    await steward.wait()
    argv = [*here.cluster.drop_root_argv(reads_all=True), *here.cluster._flightmode_argv("steward", "ams")]
    away = shop.first.rename(home / "away")
    await here.cluster._spawn("ams", "steward", argv, env={"LD_PRELOAD": f"{clock}.so", "FENCE_CLOCK": str(clock)})
    try:
        await listed(here, lambda found: found["hindrance"] and found["second"]["problem"], "the outage", 30)
        clock.write_text("400")
        own = await listed(here, lambda found: found["second"]["newest_backup"] != old, "a planned backup", 30)
        clock.unlink()
        print(f"the second storage has {own['second']['newest_backup']} after {old}")
        await shop.pay()
        await restored(here, "ams", "--table", "payments", "--into", "second")
        await shop.check_ledger("ams", "second.payments")
    finally:
        clock.unlink(missing_ok=True)
        away.rename(shop.first)
    await listed(here, lambda found: not found["hindrance"], "the first storage's return", 30)
    await here.done("backup", "now")
    found = await listed(here, is_complete, "the copy of the next backup", 40)
    assert [each["kind"] for each in found["backups"]] == ["full", "full"]


async def check_overflowing_slot(shop: SoloShop) -> None:
    here = shop.here
    await shop.pay()
    await here.tells(_TWO_DISKS)
    await listed(here, lambda found: describe_second_shortfall(found) is None, "a backup in both storages")
    for folder, _, _ in (*os.walk(shop.first), *os.walk(shop.second)):
        os.chmod(folder, 0o500)
    ((held,),) = await here.sql("ams", _HOLD)
    for number in range(200):
        await shop.pay()
        if number % 5 < 2:
            await by_superuser(here, "ams", "SELECT pg_switch_wal()")
    await by_superuser(here, "ams", "CHECKPOINT")
    await until(lambda: here.sql("ams", _HOLD), "a new slot", holds=lambda x: x and x[0][0] > held + (256 << 20))
    await listed(here, lambda found: found["hindrance"] and found["second"]["problem"], "both outages", 30)
    await here.types("status")
    print(await here.printed())
    await here.lab.power_off("ams")
    await here.cluster.power_on("fra")
    await misses(here, "ams", ", which had no synchronous standby, is silent")
    await here.done("failover", "--accept-data-loss", "--yes", "--to", "fra")
    await shop.check_ledger("fra", "payments")


async def test_no_row_is_lost_and_status_is_true() -> None:
    async with open_solo_shop() as shop:
        await check_slow_witness(shop)
        await check_dead_first_storage(shop)
        await check_overflowing_slot(shop)
