"""Counts the false alarms of a cluster on cheap machines.  Needs root.

    ./dev bench calm_cases [--only power,application,build,memory,primary,standby,witness,all,power]
                           [--load-s 300] [--pauses-s 2,0.5,1,1.5,2,3] [--times 1]
                           [--suspect-after-s 1.5] [--standby-lost-s 0.8]

application, build, memory      that load of calm_loads.py, on both database nodes
primary, standby, witness, all  every process of that node, or of all three, stands still
power                           the primary loses power: the true failure, which calmer settings delay

Clients write through the proxy all the time.  Each case prints one line.  The bench exits 1 if a row
is missing, or if the leader changed.  Only `power` may change it, and a pause of the primary
beyond 1 s for which no earlier pause has prepared the cluster.

The nodes wait longer for an hour after a database node stood still.  The column `paused before` has the longest
such pause.  A run has only one first pause, so the default begins with one that is long enough for a failover.
For another length, run `--only primary --pauses-s 3,3`.

All cases share one cluster.  A second loss of the standby within `flap_window_s` costs 10 s in mode solo
(`stable_after_flap_s`), also if the first loss was in an earlier case.
"""

import asyncio
import os
import shutil
import signal
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated

import typer

from bench.failovers import calm_loads
from bench.failovers.calm_memory import MemoryLab
from bench.failovers.calm_tally import Tally, tally
from bench.harness import clean_exit
from chaos.lab import ChaosLab
from flightmode.decide.detect_leader_host_loss import survivable_stall_s
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.load.lost_commit_check import check_ledger
from flightmode.demo.load.proxied_workload import ProxiedWorkload
from flightmode.errors import RehearsalFailed
from flightmode.model.cluster.policy import Policy
from flightmode.polling import Poll

POSTGRES = Path("/usr/lib/postgresql/15/bin")
PAUSED = ("primary", "standby", "witness", "all")
CASES = (*calm_loads.LOADS, *PAUSED, "power")
_SPARE_MB = 64
_START_S = 30.0
_SHORT_PAUSE_S = 1.0
"""A primary that stands still for at most this long must keep the lead."""
_LATE_S = 0.5
"""A silence may last this much longer than its pause."""
_REMEMBERED_S = 3600.0
_NICE = "3"
"""Half of PostgreSQL's share, as the application's slice has.  A build runs in that slice too."""
_HEADINGS = ("failovers", "fence stops", "solos", "s in solo", "errors", "lost rows", "write gap", "paused before")


@dataclass(frozen=True, slots=True)
class CaseOptions:
    """What to run."""

    names: list[str]
    load_s: float
    pauses_s: list[float]
    times: int
    timing: dict[str, float]


def main(
    only: Annotated[str, typer.Option(help="Comma-separated.")] = ",".join(("power", *CASES)),
    load_s: Annotated[float, typer.Option(min=1, max=3600, help="How long each load lasts.")] = 300.0,
    pauses_s: Annotated[str, typer.Option(help="Comma-separated.")] = "2,0.5,1,1.5,2,3",
    times: Annotated[int, typer.Option(min=1, max=100)] = 1,
    suspect_after_s: Annotated[float | None, typer.Option(help="Else the default.")] = None,
    standby_lost_s: Annotated[float | None, typer.Option(help="Else the default.")] = None,
) -> None:
    """False alarms under load, and when hosts stand still."""
    names = only.split(",")
    if unknown := [name for name in names if name not in CASES]:
        raise typer.BadParameter(f"no case is named {unknown[0]!r}: use {', '.join(CASES)}")
    given = {"suspect_after_s": suspect_after_s, "standby_lost_s": standby_lost_s}
    timing = {key: value for key, value in given.items() if value is not None}
    options = CaseOptions(names, load_s, _parse_lengths_s(pauses_s), times, timing)
    with TemporaryDirectory(prefix="flightmode-bench-") as logs:
        kind = MemoryLab if "memory" in names else ChaosLab
        is_calm = asyncio.run(_measure(kind((*NODES, APP), with_disks=NODES, logs=Path(logs)), options))
    sys.exit(0 if is_calm else 1)


def _parse_lengths_s(text: str) -> list[float]:
    try:
        lengths_s = [float(each) for each in text.split(",")]
    except ValueError:
        raise typer.BadParameter("--pauses-s takes numbers, such as 0.5,2") from None
    if not all(0 < each <= 30 for each in lengths_s):
        raise typer.BadParameter("a pause lasts more than 0 and at most 30 s")
    return lengths_s


async def _measure(lab: ChaosLab, options: CaseOptions) -> bool:
    is_calm = True
    async with lab, DemoCluster(lab, POSTGRES, timing=options.timing) as cluster:
        for node in NODES:
            await asyncio.to_thread(lab.disks.put_under, node, cluster.directory / node)
        await cluster.start()
        await cluster.make_database()
        async with ProxiedWorkload(cluster.proxy_conninfo()) as workload:
            await workload.create_tables()
            workload.start()
            # A new agent suspects nobody for one ttl.
            await asyncio.sleep(cluster.policy.ttl_s)
            print(f"{'case':22s}", *(f"{each:>11s}" for each in _HEADINGS))
            paused_at_s: dict[float, float] = {}
            for name, title, pause_s, case in _cases(lab, cluster, options):
                since_s = time.monotonic() - _REMEMBERED_S
                before_s = max((each_s for each_s, at_s in paused_at_s.items() if at_s > since_s), default=0.0)
                if name in ("primary", "standby") and _SHORT_PAUSE_S <= pause_s < cluster.policy.ttl_s:
                    paused_at_s[pause_s] = time.monotonic()
                counted = await tally(cluster, workload, case)
                print(_line(title, counted, before_s), flush=True)
                is_calm &= not counted.failovers or _may_fail_over(name, pause_s, before_s, cluster.policy)
                if name == "power":
                    await asyncio.sleep(cluster.policy.ttl_s)
            await workload.stop()
            imbalance = await workload.read_imbalance()
            verdict = check_ledger(workload.history, await workload.read_ledger_rows(), imbalance=imbalance)
    print(f"ledger: {verdict.acknowledged} acknowledged, {len(verdict.lost)} lost")
    return is_calm and verdict.is_consistent


def _may_fail_over(name: str, pause_s: float, before_s: float, policy: Policy) -> bool:
    covered_s = max(_SHORT_PAUSE_S, min(2 * before_s, survivable_stall_s(policy)) - _LATE_S)
    return name == "power" or (name == "primary" and pause_s > covered_s)


def _cases(
    lab: ChaosLab, cluster: DemoCluster, options: CaseOptions
) -> Iterator[tuple[str, str, float, Callable[[], Awaitable[None]]]]:
    """Yield each case's name, title, length of its pause, and action.  The cases take turns."""
    for name in options.names * options.times:
        if name in calm_loads.LOADS:
            yield name, f"{name}, {options.load_s:g} s", 0.0, partial(_load, lab, cluster, name, options.load_s)
        elif name in PAUSED:
            for length_s in options.pauses_s:
                yield name, f"{name} paused, {length_s:g} s", length_s, partial(_pause, lab, cluster, name, length_s)
        else:
            yield name, "power loss", 0.0, partial(_lose_power, cluster)


def _line(title: str, counted: Tally, before_s: float) -> str:
    figures = (counted.failovers, counted.fence_stops, counted.solos, f"{counted.alone_s:.1f}")
    more = (counted.errors.total(), counted.lost, f"{counted.gap_s:.2f}", f"{before_s:g} s" if before_s else "no")
    notes = (*counted.reasons, *(f"{count} times {what}" for what, count in counted.errors.items()))
    return "\n    ".join((" ".join((f"{title:22s}", *(f"{each:>11}" for each in (*figures, *more)))), *notes))


async def _pause(lab: ChaosLab, cluster: DemoCluster, role: str, length_s: float) -> None:
    picture = await cluster.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")
    roles = {picture.state.leader: "primary", picture.standby_name: "standby"}
    nodes = [node for node in NODES if role in ("all", roles.get(node, "witness"))]
    try:
        await asyncio.gather(*map(lab.pause, nodes))
        await asyncio.sleep(length_s)
    finally:
        for node in nodes:
            await lab.resume(node)


async def _lose_power(cluster: DemoCluster) -> None:
    old = (await cluster.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")).state.leader
    await cluster.lab.power_off(old)
    await cluster.wait_until(lambda picture: picture.state.leader != old, "a new leader")
    await cluster.power_on(old)


async def _load(lab: ChaosLab, cluster: DemoCluster, load: str, length_s: float) -> None:
    async with AsyncExitStack() as stack:
        for node in DATABASES:
            await stack.enter_async_context(_loaded(lab, node, cluster.directory / node / "load", load, length_s))
            if load == "memory":
                assert isinstance(lab, MemoryLab)
                stack.enter_context(lab.short_of_memory(node, _SPARE_MB))
        await asyncio.sleep(length_s)


@asynccontextmanager
async def _loaded(lab: ChaosLab, node: str, directory: Path, load: str, length_s: float) -> AsyncIterator[None]:
    """Run a load on a node.  It ends by itself too, in case this process is killed."""
    await asyncio.to_thread(directory.mkdir)
    bounded = ["timeout", "--signal=KILL", str(length_s + 3 * _START_S), "choom", "--adjust=600", "--"]
    argv = [*bounded, sys.executable, calm_loads.__file__, load, str(directory)]
    log = lab.moved(node, Path("load.log"))
    log.write_text("")
    process = await lab.spawn(node, argv, log=Path("load.log"))
    try:
        _lower_priority(process.pid)
        async for _ in Poll(_START_S, 0.05):
            if log.read_text():
                break
        else:
            raise RehearsalFailed(f"the load {load!r} on {node} printed nothing within {_START_S:g} s")
        yield
        assert process.returncode is None, f"the load on {node} ended early: {log.read_text()}"
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        await process.wait()
    await asyncio.to_thread(shutil.rmtree, directory)


def _lower_priority(pid: int) -> None:
    """A kernel that shares the processor by sessions uses the session's nice value (sched(7))."""
    os.setpriority(os.PRIO_PGRP, pid, int(_NICE))
    if (session := Path(f"/proc/{pid}/autogroup")).exists():
        session.write_text(_NICE)


if __name__ == "__main__":
    clean_exit.run(main)
