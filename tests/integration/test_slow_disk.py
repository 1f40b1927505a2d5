"""A node's disk takes a second for each write.  `status` names it, and its command makes commits fast again."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import pytest

from chaos import disks
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.forgetful_disk_setup import find_lost
from tests.integration.live_cluster import Live, needs_servers, unborn
from tests.wait import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(450),
    needs_servers,
    pytest.mark.skipif(
        bool(disks.missing()) or not Path("/dev/fuse").exists(), reason="loop devices and FUSE are needed"
    ),
]

_MEASURED_S = 5.0
_OFFERED_PER_S = 5.0
"""A much busier primary leaves a slow standby behind, and then no longer waits for it."""
_FAST_PER_S = 4.0


@asynccontextmanager
async def with_slow_disk(node: str) -> AsyncIterator[tuple[Live, disks.SlowDisks]]:
    """Start a cluster in which all files of that node, with those of its etcd, are on a disk that can be slow."""
    async with unborn(LoopbackLab, timing={}) as here:
        slow_disks = disks.SlowDisks(here.lab.scratch_dir, [node])
        try:
            slow_disks.put_under(node, here.home(node))
            await here.cluster.start()
            await here.cluster.make_database()
            assert (await here.whole()).state.leader == "ams"
            await here.sql("ams", "CREATE TABLE payments (id uuid DEFAULT gen_random_uuid())")
            yield here, slow_disks
        finally:
            slow_disks.delay_flushes(node, 0.0)
            for name in NODES:
                await here.lab.power_off(name)
            await asyncio.to_thread(slow_disks.close)


async def measure_commits(here: Live, primary: str, ledger: set[str], when: str) -> float:
    """Return one client's commits a second, and add them to the ledger."""
    async with await psycopg.AsyncConnection.connect(here.cluster.conninfo(primary), autocommit=True) as link:
        count_before = len(ledger)
        began_s = time.monotonic()
        while time.monotonic() < began_s + _MEASURED_S:
            insert = link.execute("INSERT INTO payments DEFAULT VALUES RETURNING id::text")
            cursor, _ = await asyncio.gather(insert, asyncio.sleep(1 / _OFFERED_PER_S))
            ledger.update(*await cursor.fetchall())
        rate = (len(ledger) - count_before) / (time.monotonic() - began_s)
    print(f"{when}: {rate:.1f} commits a second")
    return rate


async def wait_for_finding(here: Live, node: str, remedy: str) -> str:
    """Wait until `status` names the node's disk with that command, and return its words."""
    began_s = time.monotonic()

    def has_remedy(findings: list[Any]) -> bool:
        return [(finding["node"], finding["remedy"]) for finding in findings] == [(node, remedy)]

    (finding,) = await until(lambda: list_slow_disks(here), f"the advice `{remedy}`", 120, holds=has_remedy)
    print(f"after {time.monotonic() - began_s:.0f} s: {finding['what']}")
    assert f"the disk of {node} (/dev/loop" in finding["what"]
    return str(finding["what"])


async def list_slow_disks(here: Live) -> list[Any]:
    status = await here.status()
    return [finding for finding in status["findings"] if finding["code"] == "FM695"]


async def stop_node(here: Live, node: str, advice: str) -> None:
    """Follow the advice as systemd would: it ends the agent, and then the fence."""
    assert advice in await wait_for_finding(here, node, "systemctl stop flightmode-agent flightmode-fence")
    began_s = time.monotonic()
    for unit in ("agent", "fence"):
        process = here.cluster.find_process(node, unit)
        process.terminate()
        await process.wait()
    await here.cluster.wait_until(lambda picture: not picture.state.sync, "a primary that goes on alone")
    print(f"{node} has left after {time.monotonic() - began_s:.1f} s")


async def test_commits_are_fast_again_without_the_slow_standby() -> None:
    ledger: set[str] = set()
    async with with_slow_disk("fra") as (here, slow_disks):
        assert await measure_commits(here, "ams", ledger, "at first") > _FAST_PER_S
        slow_disks.delay_flushes("fra", 1.0)
        # The primary goes on without it whenever it is silent for too long.
        measure = partial(measure_commits, here, "ams", ledger, "with the slow standby")
        await until(measure, "slow commits", 90, holds=lambda rate: rate <= 1)
        await stop_node(here, "fra", "until you stop it")
        assert await measure_commits(here, "ams", ledger, "without it") > _FAST_PER_S
        assert await find_lost(here, ledger, "ams") == ("ams", 0)


async def test_commits_are_fast_again_without_the_slow_primary() -> None:
    ledger: set[str] = set()
    async with with_slow_disk("ams") as (here, slow_disks):
        assert await measure_commits(here, "ams", ledger, "at first") > _FAST_PER_S
        # With a whole second, the write probe may fail for long enough that the standby takes over by itself.
        slow_disks.delay_flushes("ams", 0.5)
        assert await measure_commits(here, "ams", ledger, "with the slow primary") <= 2
        await stop_node(here, "ams", "fra takes over")
        assert await find_lost(here, ledger, "fra") == ("fra", 0)
        assert await measure_commits(here, "fra", ledger, "without it") > _FAST_PER_S
        assert await find_lost(here, ledger, "fra") == ("fra", 0)


async def test_a_slow_witness_delays_no_commit_and_is_named_until_it_is_fast_again() -> None:
    ledger: set[str] = set()
    async with with_slow_disk("wit") as (here, slow_disks):
        slow_disks.delay_flushes("wit", 1.0)
        await wait_for_finding(here, "wit", "flightmode explain FM695")
        assert await measure_commits(here, "ams", ledger, "with the slow witness") > _FAST_PER_S
        slow_disks.delay_flushes("wit", 0.0)
        await until(lambda: list_slow_disks(here), "the finding to end", 90, holds=lambda findings: not findings)
        assert await find_lost(here, ledger, "ams") == ("ams", 0)
