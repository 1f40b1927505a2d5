"""Measures how long clients can't write during an upgrade from PostgreSQL 15 to 18.

    ./dev bench major_upgrade [--tables 200] [--megabytes 1000] [--clients 8]

Three nodes on loopback, with clients that write through the proxy.  Each table has a primary key
and a TOAST table.  It exits with 1 if the upgrade fails, if an acknowledged row is missing, or if a
client that was between transactions gets an error.
"""

import asyncio
import os
import sys
import time
from pathlib import Path
from typing import Annotated

import psycopg
import typer

from bench.harness import clean_exit
from chaos.programs import bin_dir
from flightmode.demo.cluster.cluster import DemoCluster, DemoClusterState
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.load.lost_commit_check import check_ledger, longest_write_gap
from flightmode.demo.load.proxied_workload import ProxiedWorkload, summarize_errors
from flightmode.model.postgres.major_upgrade import ENDED, PATH, UpgradePhase
from flightmode.operations.clients.submit_and_await_request import OperatorRequest, operator_client, submit_and_wait
from flightmode.operations.local.cluster_dir import load_cluster_dir
from flightmode.postgres.proxy_library.private_copy import bin_dir_with_library

_ROWS_IN_A_MB = 900
_WITHIN_S = 300.0
_CALM_S = 3.0


def main(
    tables: Annotated[int, typer.Option(min=1, max=20000)] = 200,
    megabytes: Annotated[int, typer.Option(min=0, max=20000)] = 1000,
    clients: Annotated[int, typer.Option(min=1, max=50)] = 8,
) -> None:
    """The pause of a major upgrade."""
    if not asyncio.run(_measure(tables, megabytes, clients)):
        raise typer.Exit(1)


async def _measure(tables: int, megabytes: int, clients: int) -> bool:
    async with (
        LoopbackLab((*NODES, APP)) as lab,
        DemoCluster(lab, link_both_versions(lab.scratch_dir)) as cluster,
    ):
        await cluster.start()
        await cluster.make_database()
        size = await _fill(cluster, tables, megabytes)
        async with ProxiedWorkload(cluster.proxy_conninfo(), writers=clients, idle=4, newcomers=1) as load:
            await load.create_tables()
            load.start()
            await asyncio.sleep(_CALM_S)
            upgrade = (await upgrade_cluster(cluster)).state.upgrade
            await asyncio.sleep(_CALM_S)
            await load.stop()
            verdict = check_ledger(load.history, await load.read_ledger_rows(), imbalance=await load.read_imbalance())
    times, errors = [each.ended_s for each in load.history], summarize_errors(load.faults)
    gap = longest_write_gap(load.history, fault_s=min(times), until_s=max(times))
    assert upgrade is not None
    print(f"{tables} tables, {size / 1e9:.2f} GB, {clients} clients, load {os.getloadavg()[0]:.1f}")
    print(f"{upgrade.phase}: writes stopped for {gap.length_s:.1f} s. {upgrade.why}")
    print(f"{verdict.acknowledged} acknowledged, {len(verdict.lost)} lost; {errors}")
    return upgrade.phase is UpgradePhase.DONE and verdict.is_consistent and errors.has_only_allowed_errors


def link_both_versions(scratch: Path) -> Path:
    """Put both versions side by side, where the agents find one from the other."""
    (scratch / "postgresql-15").symlink_to(bin_dir_with_library(Path("/usr/lib/postgresql/15/bin")).parent)
    (scratch / "postgresql-18").symlink_to(bin_dir_with_library(bin_dir("postgresql-18")).parent)
    return scratch / "postgresql-15" / "bin"


async def _fill(cluster: DemoCluster, tables: int, megabytes: int) -> int:
    """Create the tables, and return the database's size."""
    primary = (await cluster.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")).state.leader
    rows = megabytes * _ROWS_IN_A_MB // tables
    async with await psycopg.AsyncConnection.connect(cluster.socket_conninfo(primary), autocommit=True) as at:
        for number in range(tables):
            await at.execute(
                f"CREATE TABLE t{number} (id int PRIMARY KEY, body text); INSERT INTO t{number} "
                f"SELECT i, repeat(md5(i::text), 32) FROM generate_series(1, {rows}) AS i".encode()
            )
        await at.execute("VACUUM ANALYZE")
        ((size,),) = await (await at.execute("SELECT pg_database_size('ledger')")).fetchall()
    await cluster.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")
    return int(size)


async def upgrade_cluster(cluster: DemoCluster) -> DemoClusterState:
    """Ask for the upgrade, and print when each phase begins."""
    here = load_cluster_dir(cluster.write_operator_toml())
    async with operator_client(here, here.find_operator_cert(None, None)) as nodes:
        await submit_and_wait(nodes, OperatorRequest(PATH, {"major": 18, "within_s": _WITHIN_S}, _WITHIN_S))
    began_s, phases = time.monotonic(), set[UpgradePhase]()

    def has_ended(picture: DemoClusterState) -> bool:
        upgrade = picture.state.upgrade
        if upgrade is not None and upgrade.phase not in phases:
            phases.add(upgrade.phase)
            print(f"{time.monotonic() - began_s:6.1f} s  {upgrade.phase}", file=sys.stderr)
        return not phases.isdisjoint(ENDED)

    return await cluster.wait_until(has_ended, "the end of the upgrade", 2 * _WITHIN_S)


if __name__ == "__main__":
    clean_exit.run(main)
