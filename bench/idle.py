"""Measures the CPU time and memory of each of our processes in an idle cluster.

    ./dev bench idle [--minutes 2] [--settle 20]

Three nodes on loopback with backups, and nobody who writes.  Processor time is in percent of one
core, over all the time; memory is PSS: what several processes share counts once.  `switches` is how
often a second the process was woken.
"""

import asyncio
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import clean_exit
import psutil
import typer
from rich.console import Console
from rich.table import Table

from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.names import DATABASES, NODES
from flightmode.demo.lab.loopback import LoopbackLab

POSTGRES = Path("/usr/lib/postgresql/15/bin")
GOALS = {"agent": "1.5 %, 60 MB", "steward": "60 MB"}


@dataclass(frozen=True, slots=True)
class Spent:
    """By one process since it began."""

    cpu_s: float
    switches: int


def main(
    minutes: Annotated[float, typer.Option(min=0.1, max=60)] = 2.0,
    settle: Annotated[float, typer.Option(help="Seconds until it counts.", min=0)] = 20.0,
) -> None:
    """The price of a cluster that does nothing."""
    table = asyncio.run(_measure(minutes * 60, settle))
    Console().print(table)


async def _measure(for_s: float, settle_s: float) -> Table:
    async with LoopbackLab(NODES) as lab, DemoCluster(lab, POSTGRES, backups=True) as cluster:
        await cluster.start()
        # The first backup, and what else is done once.
        await asyncio.sleep(settle_s)
        processes = _ours(cluster)
        before, began_s = {key: _spent(each) for key, each in processes.items()}, time.monotonic()
        await asyncio.sleep(for_s)
        took_s = time.monotonic() - began_s
        table = Table(title=f"idle for {took_s:.0f} s", title_justify="left")
        for heading in ("process", "node", "cpu", "switches", "memory", "goal"):
            table.add_column(heading, justify="left" if heading in ("process", "node") else "right")
        for (what, node), process in processes.items():
            now, then = _spent(process), before[what, node]
            table.add_row(
                what,
                node,
                f"{(now.cpu_s - then.cpu_s) / took_s:.2%}",
                f"{(now.switches - then.switches) / took_s:.0f}/s",
                f"{process.memory_full_info().pss / 1e6:.0f} MB",
                GOALS.get(what, ""),
            )
        return table


def _ours(cluster: DemoCluster) -> dict[tuple[str, str], psutil.Process]:
    """By what it is, and its node.  The API is a child of its agent."""
    found: dict[tuple[str, str], psutil.Process] = {}
    for what in ("agent", "api", "steward", "fence", "etcd"):
        for node in NODES if what in ("agent", "api", "etcd") else DATABASES:
            if what == "api":
                (found[what, node],) = found["agent", node].children()
            else:
                found[what, node] = psutil.Process(cluster.process(node, what).pid)
    return found


def _spent(process: psutil.Process) -> Spent:
    times, switches = process.cpu_times(), process.num_ctx_switches()
    return Spent(times.user + times.system, switches.voluntary)


if __name__ == "__main__":
    clean_exit.run(main)
