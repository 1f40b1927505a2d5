"""Measures how long clients can't write after each kind of fault.

    ./dev bench failover [--namespaces] [--direct] [--timeline] [--times 10] [--only kill,power,…]
                         [--round-trip-ms 100 --jitter-ms 10 --loss-percent 1] [--backups]

The clients connect through the proxy, as an application does.  With `--direct` they connect to the
nodes and find the primary themselves, which shows the share of the cluster alone.

The write gap is the longest time in which no client gets a commit acknowledged.  The bench prints
its median, its spread and every single figure, and the errors that clients of the proxy saw.  The
faults take turns, so that a slow stretch of a shared machine affects them all.  It exits 1 if an
acknowledged row is missing.

With `--timeline` it also prints what the agents, PostgreSQL and the proxy did, and when.

With `--namespaces` each node has its own network and disk (chaos/disks.py), as real hosts do.  On a
shared disk, the old primary's rewind delays the new primary's commits for up to a second.

With `--round-trip-ms` all hosts are that far from each other.  The goals are for hosts nearby.
"""

import asyncio
import statistics
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import typer
from rich.console import Console
from rich.table import Table

from bench.failovers import failover_timeline
from bench.harness import clean_exit
from bench.harness import distance_options as far
from chaos.direct_workload import DirectWorkload
from chaos.lab import ChaosLab
from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.failure_scenarios import (
    AGENT_LOST,
    ETCD_LOST,
    HUNG,
    KILL,
    PARTITION,
    POWER,
    STANDBY_LOST,
    SWITCHOVER,
    WITNESS_LOST,
    FailureScenario,
    ScenarioResult,
    ScenarioStage,
    run_scenario,
)
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.load.lost_commit_check import LedgerVerdict, check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload


async def stall(stage: ScenarioStage, primary: str) -> str:
    """No write reaches the disk of the primary."""
    assert isinstance(stage.cluster.lab, ChaosLab)
    await asyncio.to_thread(stage.cluster.lab.disks.freeze, primary)
    return ""


async def nothing(stage: ScenarioStage, primary: str) -> str:
    """The gaps of a busy machine: those of the other faults are held against them."""
    return ""


async def thaw(stage: ScenarioStage, primary: str) -> str:
    """They all do."""
    assert isinstance(stage.cluster.lab, ChaosLab)
    await asyncio.to_thread(stage.cluster.lab.disks.thaw, primary)
    return ""


FAULTS = {
    "kill": KILL,
    "switchover": SWITCHOVER,
    "power": POWER,
    "partition": PARTITION,
    "hung": HUNG,
    "stall": FailureScenario("stalled disk of the primary", stall, thaw),
    "standby": STANDBY_LOST,
    "witness": WITNESS_LOST,
    "etcd": ETCD_LOST,
    "agent": AGENT_LOST,
    "nothing": FailureScenario("nothing for a minute", nothing, None, fails_over=False, lasts_s=60.0),
}
GOALS_S = {
    "kill": 0.25,
    "switchover": 0.3,
    "power": 2.0,
    "partition": 2.0,
    "hung": 8.0,
    "stall": 8.0,
    "standby": 1.0,
    "witness": 0.1,
    "etcd": 0.1,
    "agent": 0.1,
    "nothing": 0.1,
}
POSTGRES = Path("/usr/lib/postgresql/15/bin")


def main(
    times: Annotated[int, typer.Option(min=1, max=200)] = 10,
    clients: Annotated[int, typer.Option(min=1, max=200)] = 16,
    only: Annotated[str, typer.Option(help="Comma-separated.")] = "kill,switchover,power",
    namespaces: Annotated[bool, typer.Option(help="Else three nodes on loopback.")] = False,
    direct: Annotated[bool, typer.Option(help="Connect to the nodes, without the proxy.")] = False,
    timeline: Annotated[bool, typer.Option(help="Print each fault's steps.")] = False,
    round_trip_ms: far.RoundTrip = 0.0,
    jitter_ms: far.Jitter = 0.0,
    loss_percent: far.Loss = 0.0,
    congestion: far.Congestion = None,
    backups: far.Backups = False,
) -> None:
    """Write gaps of rehearsed failures."""
    chosen = [name.strip() for name in only.split(",")]
    if unknown := [name for name in chosen if name not in FAULTS]:
        raise typer.BadParameter(f"no fault is named {unknown[0]!r}: use {', '.join(FAULTS)}")
    distance = far.distance_of(round_trip_ms, jitter_ms, loss_percent)
    if "stall" in chosen and not (namespaces or distance):
        raise typer.BadParameter("a disk that stalls needs --namespaces")
    hosts = NODES if direct else (*NODES, APP)
    with TemporaryDirectory(prefix="flightmode-bench-") as logs:
        lab: Lab = LoopbackLab(hosts)
        if distance is not None:
            lab = far.distant_lab(hosts, distance, congestion, logs)
        elif namespaces:
            lab = ChaosLab(hosts, with_disks=NODES, logs=Path(logs))
        gaps, verdict = asyncio.run(_measure(lab, chosen, times, clients, timeline, backups))
    console = Console()
    if distance is not None:
        console.print(str(distance))
    console.print(_table(gaps, direct))
    if not direct:
        for name, results in gaps.items():
            console.print(f"{name}: {_errors(results)}")
    console.print(
        f"ledger: {verdict.acknowledged} acknowledged, {len(verdict.lost)} lost, "
        f"{verdict.unknown_commit_count} unknown, {verdict.rejected} refused"
    )
    sys.exit(0 if verdict.is_consistent else 1)


async def _measure(
    lab: Lab, chosen: list[str], times: int, clients: int, timeline: bool, backups: bool
) -> tuple[dict[str, list[ScenarioResult]], LedgerVerdict]:
    clock = SystemClock()
    results: dict[str, list[ScenarioResult]] = {name: [] for name in chosen}
    # The guard against a crash loop would, rightly, end a series of crashes.
    guards = {"crashes_max": 100}
    async with (
        lab,
        DemoCluster(lab, POSTGRES, guards=guards, backups=backups and far.backups_in(lab)) as cluster,
    ):
        if isinstance(lab, ChaosLab):
            for name in NODES:
                await asyncio.to_thread(lab.disks.put_under, name, cluster.directory / name)
        await cluster.start()
        await cluster.make_database()
        workload = _clients(cluster, clients, clock)
        async with workload:
            await workload.create_tables()
            workload.start()
            stage = ScenarioStage(cluster, workload, clock, _silent)
            for turn in range(times):
                for name in chosen:
                    result = await run_scenario(FAULTS[name], stage)
                    results[name].append(result)
                    print(f"{turn + 1:3d} {name:12s} {result.write_gap_s:.3f} s", file=sys.stderr)
                    if result.errors is not None and not result.errors.is_failure_hidden:
                        print(f"    {_errors([result])}", file=sys.stderr)
                    if timeline:
                        # Draw it now: a later power loss would take the logs' last lines.
                        print(failover_timeline.timeline(cluster, result, clock), end="\n\n")
            await workload.stop()
            imbalance = await workload.read_imbalance()
            verdict = check_ledger(workload.history, await workload.read_ledger_rows(), imbalance=imbalance)
    return results, verdict


def _clients(cluster: DemoCluster, clients: int, clock: SystemClock) -> ProxiedWorkload | DirectWorkload:
    """Writers behind the proxy if the lab has a host for it, else directly on the nodes."""
    if APP in cluster.lab.hosts:
        return ProxiedWorkload(cluster.proxy_conninfo(), writers=clients, clock=clock)
    nodes = {name: cluster.conninfo(name) for name in cluster.policy.database_nodes}
    return DirectWorkload(nodes, clients=clients, clock=clock)


def _errors(results: list[ScenarioResult]) -> str:
    """The errors that clients of the proxy saw in all rounds of one fault."""
    seen = [result.errors for result in results if result.errors is not None]
    others = sorted({message for each in seen for message in each.others})
    return (
        f"{sum(each.between for each in seen)} errors between transactions, "
        f"{sum(each.rolled_back for each in seen)} rolled back, "
        f"{sum(each.not_known for each in seen)} with unknown outcome, "
        f"others: {'; '.join(others) or 'none'}"
    )


def _silent(text: str) -> None:
    """The table tells it."""


def _table(gaps: dict[str, list[ScenarioResult]], direct: bool) -> Table:
    way = "without the proxy" if direct else "through the proxy"
    table = Table(title=f"write gap {way}, in seconds", title_justify="left")
    for heading in ("fault", "n", "goal", "median", "max", "min", "old primary back", "each"):
        table.add_column(heading, justify="left" if heading in ("fault", "each") else "right")
    for name, results in gaps.items():
        figures = [result.write_gap_s for result in results]
        back_s = statistics.median(result.back_s for result in results)
        table.add_row(
            name,
            str(len(figures)),
            f"{GOALS_S[name]:g}",
            f"{statistics.median(figures):.3f}",
            f"{max(figures):.3f}",
            f"{min(figures):.3f}",
            f"{back_s:.1f}",
            " ".join(f"{figure:.2f}" for figure in figures),
        )
    return table


if __name__ == "__main__":
    clean_exit.run(main)
