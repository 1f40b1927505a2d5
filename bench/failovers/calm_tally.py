"""Counts what one case of bench/failovers/calm_cases.py did to a cluster and to its clients."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from itertools import pairwise

from chaos.lab import ChaosLab
from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import DATABASES
from flightmode.demo.load.lost_commit_check import CommitOutcome
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode

_CLOCK = SystemClock()
_LOOK_S = 0.1
_AFTER_S = 1.5
"""A case is watched for this long after its end: a node may act on what it has missed."""
_FENCED = "the permission of term"


@dataclass(frozen=True, slots=True)
class Tally:
    """What a case cost, from its start until the cluster was healthy again."""

    failovers: int
    fence_stops: int
    solos: int
    """How often a primary went on without its standby."""
    alone_s: float
    """The time in mode solo, also that of a new primary."""
    errors: Counter[str]
    lost: int
    gap_s: float
    """The longest time without a commit."""
    reasons: tuple[str, ...]
    """Why the leader changed."""


async def tally(cluster: DemoCluster, workload: ProxiedWorkload, case: Callable[[], Awaitable[None]]) -> Tally:
    """Run a case on a healthy cluster.  Raises RehearsalFailed if the cluster does not recover."""
    first = await cluster.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")
    began_s, stops, faults = _CLOCK.now_s(), _fence_stops(cluster), len(workload.faults)
    attempts, seen = len(workload.history), [(began_s, first.state)]
    async with asyncio.TaskGroup() as tasks:
        watcher = tasks.create_task(_watch(cluster, seen))
        await case()
        await asyncio.sleep(_AFTER_S)
        last = await cluster.wait_until(lambda picture: picture.is_healthy, "the cluster to recover")
        watcher.cancel()
    seen.append((_CLOCK.now_s(), last.state))
    written = [each for each in workload.history[attempts:] if each.outcome is CommitOutcome.ACKNOWLEDGED]
    moments = sorted(each.ended_s for each in written)
    changes = list(pairwise(state for _, state in seen))
    return Tally(
        failovers=last.state.term - first.state.term,
        fence_stops=_fence_stops(cluster) - stops,
        solos=sum(a.term == b.term and (a.mode, b.mode) == (CommitMode.SYNC, CommitMode.SOLO) for a, b in changes),
        alone_s=_time_alone_s(seen),
        errors=Counter(each.sqlstate or "connection lost" for each in workload.faults[faults:]),
        lost=len({each.row for each in written} - set(await workload.read_ledger_rows())),
        gap_s=max(b - a for a, b in pairwise((began_s, *moments, seen[-1][0]))),
        reasons=tuple(b.reason for a, b in changes if a.term != b.term),
    )


async def _watch(cluster: DemoCluster, seen: list[tuple[float, ClusterState]]) -> None:
    while True:
        if (picture := await cluster.read_state()) is not None:
            seen.append((_CLOCK.now_s(), picture.state))
        await asyncio.sleep(_LOOK_S)


def _time_alone_s(seen: Sequence[tuple[float, ClusterState]]) -> float:
    return sum(to_s - from_s for (from_s, state), (to_s, _) in pairwise(seen) if state.mode is CommitMode.SOLO)


def _fence_stops(cluster: DemoCluster) -> int:
    """How often a fence has ended a permission, at its deadline or because its agent revoked it."""
    assert isinstance(cluster.lab, ChaosLab)
    logs = (cluster.lab.moved(node, cluster.directory / node / "fence.log") for node in DATABASES)
    return sum(log.read_text(errors="replace").count(_FENCED) for log in logs)
