"""Measures what an idle primary runs besides its node: the proxy, an entry, the cache and the jobs.

    ./dev bench parts_idle [--minutes 1] [--settle 10]

Everything runs on loopback.  CPU time is in percent of one core.  PSS counts a shared page in parts,
so it falls when the machine runs more such processes.  `own` is the anonymous part of it, which doesn't.
`./dev bench idle` measures the node's own processes.
"""

import asyncio
import compileall
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Annotated

import psutil
import typer

import flightmode
from bench.footprint.optional_parts import build_cache_table, find_evictor, start_cache, start_job_runner
from bench.harness import clean_exit
from bench.web.web_cluster import web_cluster
from flightmode.demo.cluster.host_names import APP, NODES

_JOBS = '[app]\ncommand = "false"\n[jobs.invoices]\nschedule = "0 3 1 1 *"\ncommand = "true"\n'

Processes = dict[str, list[psutil.Process]]


def main(
    minutes: Annotated[float, typer.Option(min=0.1, max=60)] = 1.0,
    settle: Annotated[float, typer.Option(help="Seconds until it counts.", min=0)] = 10.0,
) -> None:
    """The price of the optional parts, when nobody uses them."""
    # A process that compiles its modules keeps more memory than an installed one.
    compileall.compile_dir(Path(flightmode.__file__).parent, quiet=1)
    asyncio.run(_measure(minutes * 60, settle))


async def _measure(for_s: float, settle_s: float) -> None:
    async with web_cluster((*NODES, APP), _JOBS) as web, AsyncExitStack() as stack:
        cluster, entry = web.cluster, next(iter(web.entries))
        assert entry.controller is not None
        assert entry.haproxy is not None
        assert entry.nginx is not None
        pids = {"proxy": cluster.find_process(APP, "proxy").pid, "job runner": await start_job_runner(cluster)}
        pids |= {"controller": entry.controller.pid, "HAProxy of the entry": entry.haproxy.pid}
        pids |= {"nginx": entry.nginx.pid, **await start_cache(cluster, stack, build_cache_table())}
        await asyncio.sleep(settle_s)
        found = {name: [psutil.Process(pid), *psutil.Process(pid).children()] for name, pid in pids.items()}
        found["evictor"] = find_evictor(cluster)
        found["all"] = [each for some in found.values() for each in some]
        before, began_s = {name: _spent_s(some) for name, some in found.items()}, time.monotonic()
        await asyncio.sleep(for_s)
        took_s = time.monotonic() - began_s
        print("| what | processes | CPU | PSS, MB | own, MB |\n|---|---:|---:|---:|---:|")
        for name, some in found.items():
            cpu = (_spent_s(some) - before[name]) / took_s
            print(f"| {name} | {len(some)} | {cpu:.2%} | {_mb(some, 'Pss'):.1f} | {_mb(some, 'Pss_Anon'):.1f} |")


def _spent_s(processes: list[psutil.Process]) -> float:
    """Read the scheduler's nanoseconds, because an idle process spends less than a clock tick."""
    threads = (path for each in processes for path in Path(f"/proc/{each.pid}/task").glob("*/schedstat"))
    return sum(int(path.read_text().split()[0]) for path in threads) / 1e9


def _mb(processes: list[psutil.Process], field: str) -> float:
    lines = (line for each in processes for line in Path(f"/proc/{each.pid}/smaps_rollup").read_text().splitlines())
    return sum(int(line.split()[1]) for line in lines if line.startswith(f"{field}:")) * 1024 / 1e6


if __name__ == "__main__":
    clean_exit.run(main)
