"""Checks that load and distance alone are not mistaken for a failure.

    ./dev bench calm [--minutes 5] [--clients 16] [--hogs 4] [--namespaces] [--proxy] [--timeline]
                     [--round-trip-ms 100 --jitter-ms 10 --loss-percent 1] [--backups]

Clients write all the time and processes that do nothing but compute take every core.  Nothing
is broken, so nobody may be replaced: exits 1 when the leader has changed, a row is missing, or a
client of the proxy got an error.  It also counts how often commits went on without the standby, and
the stalls: each time that no client got a commit acknowledged for a second.
"""

import asyncio
import statistics
import sys
import time
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

from bench.failovers import failover_timeline
from bench.harness import clean_exit
from bench.harness import distance_options as far
from chaos.direct_workload import DirectWorkload
from chaos.lab import ChaosLab
from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.lab.lab_interface import Lab
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.load.lost_commit_check import CommitAttempt, CommitOutcome, LedgerVerdict, WriteGap, check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode

POSTGRES = Path("/usr/lib/postgresql/15/bin")
STALL_S = 1.0
_LOOK_S = 0.05
"""Mode solo may last only `stable_for_s` (0.25 s).  Several reads must fall into it, also on a busy machine."""
# The hog exits when its parent does, even after a SIGKILL.
_HOG = "import os; who = os.getppid()\nwhile os.getppid() == who: sum(range(100_000))"


@dataclass(frozen=True, slots=True)
class CalmOptions:
    """What to run."""

    minutes: float
    clients: int
    hogs: int
    backups: bool
    timeline: bool


@dataclass(frozen=True, slots=True)
class Watched:
    """What a run showed."""

    states: list[ClusterState]
    verdict: LedgerVerdict
    gaps: list[WriteGap]
    """From each acknowledged commit to the next."""
    took_s: list[float]
    """The length of each acknowledged transaction."""
    errors: list[str]
    """What clients of the proxy saw."""

    @property
    def failovers(self) -> int:
        return self.states[-1].term - self.states[0].term


def main(
    minutes: Annotated[float, typer.Option(min=0.1, max=120)] = 5.0,
    clients: Annotated[int, typer.Option(min=1, max=200)] = 16,
    hogs: Annotated[int, typer.Option(min=0, max=64)] = 4,
    namespaces: Annotated[bool, typer.Option(help="Else three nodes on loopback.")] = False,
    proxy: Annotated[bool, typer.Option(help="Connect through the proxy.")] = False,
    timeline: Annotated[bool, typer.Option(help="Print the steps of the longest gap.")] = False,
    round_trip_ms: far.RoundTrip = 0.0,
    jitter_ms: far.Jitter = 0.0,
    loss_percent: far.Loss = 0.0,
    congestion: far.Congestion = None,
    backups: far.Backups = False,
) -> None:
    """False alarms and stalls without any fault."""
    hosts = (*NODES, APP) if proxy else NODES
    distance = far.distance_of(round_trip_ms, jitter_ms, loss_percent)
    with TemporaryDirectory(prefix="flightmode-bench-") as logs:
        lab: Lab = NamespaceLab(hosts) if namespaces else LoopbackLab(hosts)
        if distance is not None:
            lab = far.distant_lab(hosts, distance, congestion, logs)
        seen = asyncio.run(_watch(lab, CalmOptions(minutes, clients, hogs, backups, timeline)))
    print(f"{minutes:g} minutes, {clients} clients, {hogs} hogs, {distance or 'no distance'}")
    _report(seen)
    sys.exit(0 if seen.verdict.is_consistent and not seen.failovers and not seen.errors else 1)


def _report(seen: Watched) -> None:
    alone = sum(a.mode is CommitMode.SYNC and b.mode is CommitMode.SOLO for a, b in pairwise(seen.states))
    stalls = [gap for gap in seen.gaps if gap.length_s >= STALL_S]
    print(f"{seen.verdict.acknowledged} acknowledged, {len(seen.verdict.lost)} lost")
    if len(seen.took_s) > 1:
        centiles = statistics.quantiles(seen.took_s, n=100)
        print(f"a transaction took {centiles[49]:.3f} s (median), {centiles[98]:.3f} s (99 %)")
    print(f"false failovers: {seen.failovers}; commits went on alone {alone} times")
    for state in seen.states[1:]:
        print(f"  term {state.term}, {state.leader}, {state.mode}: {state.reason}")
    longest_s = max(gap.length_s for gap in seen.gaps)
    print(f"stalls of {STALL_S:g} s or more: {len(stalls)}; longest write gap {longest_s:.2f} s")
    for gap in stalls:
        print(f"  after {gap.from_s - seen.gaps[0].from_s:.0f} s: {gap.length_s:.2f} s")
    print(f"errors behind the proxy: {len(seen.errors)}", *sorted({*seen.errors}), sep="\n  ")


async def _watch(lab: Lab, options: CalmOptions) -> Watched:
    clock = SystemClock()
    async with (
        lab,
        DemoCluster(lab, POSTGRES, backups=options.backups and far.backups_in(lab)) as cluster,
    ):
        if isinstance(lab, ChaosLab):
            for name in NODES:
                await asyncio.to_thread(lab.disks.put_under, name, cluster.directory / name)
        await cluster.start()
        await cluster.make_database()
        async with _clients(cluster, options.clients, clock) as workload:
            await workload.create_tables()
            workload.start()
            await _each_has_written(workload, options.clients)
            began_s = clock.now_s()
            states = await _beside_hogs(cluster, options)
            ended_s = clock.now_s()
            await workload.stop()
            imbalance = await workload.read_imbalance()
            verdict = check_ledger(workload.history, await workload.read_ledger_rows(), imbalance=imbalance)
        written = [each for each in _written(workload) if began_s < each.ended_s < ended_s]
        moments = sorted((began_s, *(each.ended_s for each in written), ended_s))
        gaps = [WriteGap(a, b) for a, b in pairwise(moments)]
        if options.timeline:
            print(failover_timeline.around(cluster, max(gaps, key=lambda g: g.length_s), clock))
    faults = workload.faults if isinstance(workload, ProxiedWorkload) else []
    errors = [f"{each.sqlstate or 'connection lost'}: {each.message}" for each in faults]
    return Watched(states, verdict, gaps, [a.ended_s - a.began_s for a in written], errors)


def _clients(cluster: DemoCluster, clients: int, clock: SystemClock) -> ProxiedWorkload | DirectWorkload:
    """Writers behind the proxy if the lab has a host for it, else directly on the nodes."""
    if APP in cluster.lab.hosts:
        return ProxiedWorkload(cluster.proxy_conninfo(), writers=clients, clock=clock)
    nodes = {name: cluster.conninfo(name) for name in cluster.policy.database_nodes}
    return DirectWorkload(nodes, clients=clients, clock=clock)


def _written(workload: ProxiedWorkload | DirectWorkload) -> list[CommitAttempt]:
    return [each for each in workload.history if each.outcome is CommitOutcome.ACKNOWLEDGED]


async def _each_has_written(workload: ProxiedWorkload | DirectWorkload, clients: int) -> None:
    """Wait for the first logins, which are no stall."""
    async with asyncio.timeout(60):
        while len({each.row.client for each in _written(workload)}) < clients:  # noqa: ASYNC110
            await asyncio.sleep(_LOOK_S)


async def _beside_hogs(cluster: DemoCluster, options: CalmOptions) -> list[ClusterState]:
    until_s = time.monotonic() + options.minutes * 60
    busy = [await _hog() for _ in range(options.hogs)]
    try:
        return await _states(cluster, until_s)
    finally:
        for hog in busy:
            hog.kill()
            await hog.wait()


async def _hog() -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(sys.executable, "-c", _HOG)


async def _states(cluster: DemoCluster, until_s: float) -> list[ClusterState]:
    """Each state that says something new."""
    states: list[ClusterState] = []
    while time.monotonic() < until_s:
        picture = await cluster.read_state()
        if picture is not None:
            state = picture.state
            known = states and (states[-1].term, states[-1].mode) == (state.term, state.mode)
            if not known:
                states.append(state)
        await asyncio.sleep(_LOOK_S)
    return states


if __name__ == "__main__":
    clean_exit.run(main)
