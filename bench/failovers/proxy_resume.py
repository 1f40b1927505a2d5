"""Measures how soon after the loss of a host the clients behind the proxy can write again.

    ./dev run python bench/failovers/proxy_resume.py [--times 20] [--clients 16]

Each time the primary's host loses its power.  The clock starts with the first commit that the new
primary acknowledges to a client on its own host, and stops with the first that reaches a client
behind the proxy.  Needs root: each node is a host with a network and a disk of its own.  Exits 1
when an acknowledged row is missing.
"""

import asyncio
import statistics
import sys
import threading
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import psycopg
import typer

from bench.harness import clean_exit
from chaos.lab import ChaosLab
from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.failure_scenarios import POWER, ScenarioStage, run_scenario
from flightmode.demo.load.lost_commit_check import LedgerVerdict, check_ledger, longest_write_gap
from flightmode.demo.load.proxied_workload import ProxiedWorkload

GOAL_S = 0.25
POSTGRES = Path("/usr/lib/postgresql/15/bin")
_POLL_S = 0.005


class Observer(threading.Thread):
    """Tries to write on a standby, until it is one no more."""

    def __init__(self, conninfo: str) -> None:
        super().__init__(daemon=True)
        self._conninfo = conninfo
        self._ended = threading.Event()
        self.writable_s: float | None = None
        """When the first commit was acknowledged."""

    def run(self) -> None:
        clock = SystemClock()
        while not self._ended.is_set() and self.writable_s is None:
            try:
                with psycopg.connect(self._conninfo, autocommit=True) as connection:
                    self._write(connection, clock)
            except psycopg.OperationalError:
                # It is between two states; the next connection tells.
                self._ended.wait(_POLL_S)

    def _write(self, connection: psycopg.Connection, clock: SystemClock) -> None:
        while not self._ended.wait(_POLL_S):
            try:
                connection.execute("UPDATE mark SET times = times + 1")
            except psycopg.errors.ReadOnlySqlTransaction:
                continue
            self.writable_s = clock.now_s()
            return

    def end(self) -> None:
        """Whether it has seen anything or not."""
        self._ended.set()
        self.join()


def main(
    times: Annotated[int, typer.Option(min=1, max=200)] = 20,
    clients: Annotated[int, typer.Option(min=1, max=200)] = 16,
) -> None:
    """Lose the primary's host, again and again."""
    with TemporaryDirectory(prefix="flightmode-bench-") as logs:
        lab = ChaosLab((*NODES, APP), with_disks=NODES, logs=Path(logs))
        late_s, verdict = asyncio.run(_measure(lab, times, clients))
    in_time = sum(each <= GOAL_S for each in late_s)
    print(
        f"{in_time} of {len(late_s)} within {GOAL_S} s; median {statistics.median(late_s):.3f}, "
        f"longest {max(late_s):.3f}\nledger: {verdict.acknowledged} acknowledged, "
        f"{len(verdict.lost)} lost, {verdict.unknown_commit_count} unknown, {verdict.rejected} refused"
    )
    sys.exit(0 if verdict.is_consistent else 1)


async def _measure(lab: ChaosLab, times: int, clients: int) -> tuple[list[float], LedgerVerdict]:
    clock, late_s = SystemClock(), []
    async with lab, DemoCluster(lab, POSTGRES, guards={"crashes_max": 100}) as cluster:
        for name in NODES:
            await asyncio.to_thread(lab.disks.put_under, name, cluster.directory / name)
        await cluster.start()
        await cluster.make_database()
        async with ProxiedWorkload(cluster.proxy_conninfo(), writers=clients, clock=clock) as workload:
            await workload.create_tables()
            with psycopg.connect(cluster.proxy_conninfo(), autocommit=True) as connection:
                connection.execute("CREATE TABLE mark AS SELECT 0 AS times")
            workload.start()
            stage = ScenarioStage(cluster, workload, clock, lambda _: None)
            for turn in range(times):
                late_s.append(await _once(stage))
                print(f"{turn + 1:3d} {late_s[-1]:.3f} s", file=sys.stderr)
            await workload.stop()
            imbalance = await workload.read_imbalance()
            verdict = check_ledger(workload.history, await workload.read_ledger_rows(), imbalance=imbalance)
    return late_s, verdict


async def _once(stage: ScenarioStage) -> float:
    """One loss: how much later than beside the new primary the first commit came."""
    start = await stage.cluster.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")
    observer = Observer(stage.cluster.socket_conninfo(start.standby_name))
    observer.start()
    fault_s = stage.clock.now_s()
    try:
        await run_scenario(POWER, stage)
    finally:
        await asyncio.to_thread(observer.end)
    assert observer.writable_s is not None
    gap = longest_write_gap(stage.workload.history, fault_s=fault_s, until_s=stage.clock.now_s())
    return gap.to_s - observer.writable_s


if __name__ == "__main__":
    clean_exit.run(main)
