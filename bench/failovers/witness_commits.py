"""Measures how many commits the witness's copy of the WAL costs one healthy cluster.

    ./dev bench witness_commits [--pairs 20]

Short turns with and without the sender alternate, so a drift of the machine hits both alike.
Eight clients insert one row each, on the primary itself.  All nodes share this machine and its disk.
"""

import asyncio
import os
import statistics
from pathlib import Path
from typing import Annotated, Any

import psycopg
import typer

from bench.failovers.witness_round import BIN, DATABASES, WITNESS, find_primary, run_pgbench
from bench.harness import clean_exit
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.lab.loopback_lab import LoopbackLab

TURN_S = 2
CAUGHT_UP = f"""
SELECT pid FROM pg_stat_replication WHERE application_name LIKE '%{WITNESS}' AND flush_lsn >= pg_current_wal_flush_lsn()
"""


def read_cpu_us(pids: dict[str, int]) -> dict[str, float]:
    user, nice, system, _, _, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    used = {"whole machine": (user + nice + system + irq + softirq) * 1e6 / os.sysconf("SC_CLK_TCK")}
    for name, pid in pids.items():
        used[name] = (
            sum(int(each.read_text().split()[0]) for each in Path(f"/proc/{pid}").glob("task/*/schedstat")) / 1e3
        )
    return used


async def measure_turn(cluster: DemoCluster, pids: dict[str, int]) -> dict[str, float]:
    before = read_cpu_us(pids)
    rate = await run_pgbench(cluster, TURN_S)
    used = {f"µs a commit, {name}": (us - before[name]) / rate / TURN_S for name, us in read_cpu_us(pids).items()}
    return {"commits a second": rate, **used}


async def await_walsender(session: psycopg.AsyncConnection[Any]) -> int:
    async with asyncio.timeout(60):
        while True:
            if row := await (await session.execute(CAUGHT_UP)).fetchone():
                return int(row[0])
            await asyncio.sleep(0.1)


async def measure_pairs(pairs: int) -> dict[bool, list[dict[str, float]]]:
    """Return the turns with and without the copy."""
    turns: dict[bool, list[dict[str, float]]] = {True: [], False: []}
    lab = LoopbackLab((*DATABASES, WITNESS))
    async with lab, DemoCluster(lab, BIN) as cluster:
        await cluster.start()
        await cluster.make_database()
        primary = await find_primary(cluster)
        await cluster.run_sql_as_superuser(primary, "GRANT pg_monitor TO app")
        await run_pgbench(cluster, 3 * TURN_S)
        sender, store = cluster.find_process(primary, "wal"), cluster.find_process(WITNESS, "wal")
        async with await psycopg.AsyncConnection.connect(cluster.conninfo(primary), autocommit=True) as session:
            for has_copy in ([True, False, False, True] * pairs)[: 2 * pairs]:
                pids = {}
                if has_copy:
                    sender = sender if sender.returncode is None else await cluster.start_wal(primary)
                    pids = {"walsender": await await_walsender(session), "sender": sender.pid, "store": store.pid}
                elif sender.returncode is None:
                    sender.kill()
                    await sender.wait()
                turns[has_copy].append(await measure_turn(cluster, pids))
    return turns


def main(pairs: Annotated[int, typer.Option(min=2, max=200)] = 20) -> None:
    """Commits a second and processor time, with and without the copy."""
    turns = asyncio.run(measure_pairs(pairs))
    for has_copy, seen in turns.items():
        print(f"{'with' if has_copy else 'without'} the copy, median of {pairs}:")
        for name in seen[0]:
            print(f"  {statistics.median(each[name] for each in seen):8.1f} {name}")
    copied, alone = ([each["commits a second"] for each in seen] for seen in turns.values())
    losses = [(without - rate) / statistics.mean(alone) for rate, without in zip(copied, alone, strict=True)]
    error = statistics.stdev(losses) / pairs**0.5
    print(f"the copy costs {statistics.mean(losses):.1%} of the commits (standard error {error:.1%})")


if __name__ == "__main__":
    clean_exit.run(main)
