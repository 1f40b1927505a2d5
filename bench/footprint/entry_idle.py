"""Measures how much more CPU time an idle node needs with an [entry].

    ./dev bench entry_idle [--minutes 5] [--settle 90]

Two clusters run side by side on loopback, one with entries on its database nodes and one without.
Nodes are compared by their role.  CPU time is in percent of one core, with that of ended children.
The application and its database proxy are not counted.
"""

import asyncio
import os
import time
from typing import Annotated

import psutil
import typer

from bench.harness import clean_exit
from bench.web.web_cluster import plain_cluster, web_cluster
from chaos.entries import Entries
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import WITNESS

GOAL = 0.005
ROLES = ("primary", "standby", "witness")
PROCESSES = ("agent", "API", "steward", "etcd", "controller", "HAProxy")

Processes = dict[tuple[str, str], list[psutil.Process]]
"""By the node's role, and what they are."""


def main(
    minutes: Annotated[float, typer.Option(min=0.1, max=60)] = 5.0,
    settle: Annotated[float, typer.Option(help="Seconds until it counts.", min=0)] = 90.0,
) -> None:
    """The price of an entry that nobody uses."""
    asyncio.run(_measure(minutes * 60, settle))


async def _measure(for_s: float, settle_s: float) -> None:
    async with plain_cluster() as plain, web_cluster() as web:
        # The first backup, and the first minute of a DNS writer, in which it reads more often.
        await asyncio.sleep(settle_s)
        both = await _processes(plain, None), await _processes(web.cluster, web.entries)
        before, began_s = [_spent_s(each) for each in both], time.monotonic()
        await asyncio.sleep(for_s)
        took_s = time.monotonic() - began_s
        without, with_ = (
            {key: (now_s - then[key]) / took_s for key, now_s in _spent_s(each).items()}
            for each, then in zip(both, before, strict=True)
        )
        memory = [_mb(each["primary", "steward"]) for each in both]
    print(f"idle for {took_s:.0f} s, load {os.getloadavg()[0]:.1f}; without > with [entry]\n")
    print(f"| process | {' | '.join(ROLES)} |\n|---|---|---|---|")
    for what in PROCESSES:
        cells = (f"{without.get((r, what), 0):.2%} > {with_.get((r, what), 0):.2%}" for r in ROLES)
        print(f"| {what} | {' | '.join(cells)} |")
    growth = (sum(share - without.get(key, 0) for key, share in with_.items() if key[0] == role) for role in ROLES)
    print(f"| growth (goal: {GOAL:.1%}) | {' | '.join(f'{each:+.2%}' for each in growth)} |")
    print(f"\nthe primary's steward: {memory[0]:.0f} > {memory[1]:.0f} MB resident")


async def _processes(cluster: DemoCluster, entries: Entries | None) -> Processes:
    picture = await cluster.wait_until(lambda picture: picture.is_healthy, "a healthy cluster")
    found: Processes = {}
    for role, node in zip(ROLES, (picture.state.leader, picture.standby_name, WITNESS), strict=True):
        for what in ("agent", "steward", "etcd"):
            found[role, what] = [psutil.Process(cluster.find_process(node, what).pid)]
        children = found[role, "agent"][0].children()
        found[role, "API"] = [e for e in children if "flightmode.daemon.api" in e.cmdline()]
        if entries is not None and node != WITNESS:
            entry = entries[node]
            assert entry.controller is not None
            assert entry.haproxy is not None
            master = psutil.Process(entry.haproxy.pid)
            found[role, "controller"] = [psutil.Process(entry.controller.pid)]
            found[role, "HAProxy"] = [master, *master.children()]
    assert all(found.values())
    return found


def _spent_s(processes: Processes) -> dict[tuple[str, str], float]:
    return {key: sum(sum(e.cpu_times()[:4]) for e in some) for key, some in processes.items()}


def _mb(processes: list[psutil.Process]) -> float:
    return sum(each.memory_info().rss for each in processes) / 1e6


if __name__ == "__main__":
    clean_exit.run(main)
