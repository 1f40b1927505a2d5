"""A real node can't rejoin, because of a file of root or a damaged file, while clients write a ledger."""

import os
import shutil
import socket
import subprocess
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from chaos.direct_workload import DirectWorkload
from flightmode.config import locations_of
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.polling import Poll
from tests.integration.guarded_etcd import zero_file
from tests.integration.live_cluster import BIN, FORGETFUL, Live, acknowledged, needs_servers, verdict_of
from tests.integration.server_dirs import with_logs
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(450), needs_servers]

WAL = "pg_wal/0*[0-9A-F]"


@asynccontextmanager
async def start_cluster() -> AsyncIterator[Live]:
    """Start a cluster with the timing that ships, whose primary removes old WAL early."""
    async with with_logs(LoopbackLab(NODES)) as lab, DemoCluster(lab, BIN, parameters=FORGETFUL) as cluster:
        await cluster.start()
        await cluster.make_database()
        yield Live(cluster, lab, cluster.write_operator_toml())


def find_data_dir(here: Live, node: str) -> Path:
    return locations_of(here.cluster.config, node).data_dir


def list_old_data(here: Live, node: str) -> list[Path]:
    data_dir = find_data_dir(here, node)
    return [path for path in data_dir.parent.glob(f"{data_dir.name}.old-*") if path.is_dir()]


def type_as_root(command: str) -> None:
    subprocess.run(["sh", "-c", command], check=True, timeout=30)


def count_failed_jobs(here: Live, node: str) -> int:
    return here.log(node).count("job failed")


async def is_whole_within(here: Live, within_s: float) -> bool:
    async for _ in Poll(within_s, 0.5):
        if (await here.picture()).is_healthy:
            return True
    return False


async def wait_for_solo(here: Live) -> DemoClusterState:
    return await here.cluster.wait_until(lambda now: not now.state.sync, "the leader to go on alone")


async def check_ledger(workload: DirectWorkload) -> None:
    await acknowledged(workload)
    await workload.stop()
    verdict = await verdict_of(workload)
    print(f"FIGURE {verdict.acknowledged} rows acknowledged, {len(verdict.lost)} lost")
    assert verdict.is_consistent, verdict


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
async def test_a_file_of_root_is_named_and_the_copies_that_it_breaks_back_off() -> None:
    async with start_cluster() as here, here.writers() as workload:
        before = await here.whole()
        old_primary = before.state.leader
        data_dir = find_data_dir(here, before.standby_name)
        type_as_root(f"cd {data_dir} && cp postgresql.conf postgresql.conf.bak")
        remedies: list[str] = []
        async for _ in Poll(40, 1.0):
            findings = (await here.status())["findings"]
            remedies = [row["remedy"] for row in findings if f"{data_dir}/postgresql.conf.bak" in row["what"]]
            if remedies:
                break
        print("FIGURE remedies", remedies)

        await here.lab.power_off(old_primary)
        await here.cluster.wait_until(lambda now: now.state.leader != old_primary, "a failover")
        await acknowledged(workload)
        await workload.stop()
        await here.cluster.power_on(old_primary)
        await until(lambda: count_failed_jobs(here, old_primary), "the rewind to fail")
        assert not await is_whole_within(here, 90)
        failed_jobs = count_failed_jobs(here, old_primary)
        print(f"FIGURE {failed_jobs} failed jobs in 90 s")
        assert remedies
        assert failed_jobs <= 9

        await until(lambda: count_failed_jobs(here, old_primary) > failed_jobs, "one more attempt")
        type_as_root(remedies[0])
        asked_s = time.monotonic()
        await here.done("reinit", old_primary, "--yes")
        reinit_s = time.monotonic() - asked_s
        print(f"FIGURE reinit took {reinit_s:.0f} s")
        assert reinit_s < 30, "the next attempt was due much later"
        await here.whole()
        await here.shows(lambda status: "FM693" not in str(status["findings"]), "the finding to end")
        verdict = await verdict_of(workload)
        print(f"FIGURE {verdict.acknowledged} rows acknowledged, {len(verdict.lost)} lost")
        assert verdict.is_consistent, verdict


async def damage_standby(here: Live, pattern: str) -> str:
    """Zero files of the standby while its power is off.  Return its name."""
    whole = await here.whole()
    if pattern == WAL:
        # The standby's last restartpoint is then older than all WAL of the primary.
        await here.cluster.run_sql_as_superuser(whole.state.leader, *["SELECT pg_switch_wal()", "CHECKPOINT"] * 4)
    elif pattern.startswith("pg_replslot"):
        slot = "SELECT pg_create_physical_replication_slot('reports')"
        await here.cluster.run_sql_as_superuser(whole.standby_name, slot)
    await here.lab.power_off(whole.standby_name)
    paths = list(find_data_dir(here, whole.standby_name).glob(pattern))
    assert paths
    for path in paths:
        zero_file(path)
    await wait_for_solo(here)
    await here.cluster.power_on(whole.standby_name)
    return whole.standby_name


@pytest.mark.parametrize(
    "patterns",
    [
        ("global/pg_control", "PG_VERSION", WAL),
        ("pg_logical/replorigin_checkpoint", "pg_replslot/*/state", "base/5/1259"),
        ("global/pg_filenode.map", "base/5/PG_VERSION", "global/1260"),
        ("pg_xact/0000",),
    ],
    ids=["unread", "exits", "logins", "commits"],
)
async def test_a_standby_with_a_zeroed_file_takes_a_new_copy(patterns: tuple[str, ...]) -> None:
    async with start_cluster() as here, here.writers() as workload:
        unhealed = []
        for pattern in patterns:
            standby = await damage_standby(here, pattern)
            booted_s = time.monotonic()
            is_whole = await is_whole_within(here, 60)
            print(f"FIGURE {pattern}: {'whole' if is_whole else 'not whole'} after {time.monotonic() - booted_s:.0f} s")
            if not is_whole:
                unhealed.append(pattern)
                await here.done("reinit", standby, "--yes")
            (kept,) = list_old_data(here, standby)
            shutil.rmtree(kept)
        await check_ledger(workload)
        assert not unhealed
        assert "new copy" in (await here.done("why", "--node", standby)).out


async def test_a_standby_whose_port_is_taken_takes_no_copy_and_returns_by_itself() -> None:
    async with start_cluster() as here, here.writers() as workload:
        standby = (await here.whole()).standby_name
        node = here.cluster.config.nodes[standby]
        await here.lab.power_off(standby)
        await wait_for_solo(here)
        with socket.create_server((node.host, node.postgres_port)):
            await here.cluster.power_on(standby)
            await until(lambda: count_failed_jobs(here, standby) >= 6, "six starts to fail", 90)
        await here.whole()
        assert not list_old_data(here, standby)
        await check_ledger(workload)
