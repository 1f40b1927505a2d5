"""Switches the primary off when a job is due, and counts how often the job runs.

    ./dev bench jobs [--rounds 10]

A cluster on loopback with its stewards, a proxy and two runners.  The power fails in the due
second, or in every second round as soon as the claim shows on the primary.  It exits with 1 unless
each of those due times ran exactly once and succeeded, and no other one ran twice.
"""

import asyncio
import json
import os
import statistics
import sys
import time
from collections import Counter
from datetime import datetime
from pathlib import Path
from typing import Annotated, Any

import psycopg
import tomlkit
import typer

from bench.harness import clean_exit
from flightmode.config.derived.derived_values import jobs_of
from flightmode.cron_schedule import next_due_time
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.app.jobs import DATABASE, JobRunnerSettings
from flightmode.parts.app.machines.provision.units import RUN_SCRIPT
from flightmode.store import codec

POSTGRES = Path("/usr/lib/postgresql/15/bin")
_JOB = {
    "schedule": "*/15 * * * * *",
    "command": 'echo "$FLIGHTMODE_JOB_DUE $(date +%s.%N)" | tee -a starts; sleep 1',
}
_TOML = tomlkit.dumps({"app": {"command": "false"}, "jobs": {"invoices": _JOB}})


def main(rounds: Annotated[int, typer.Option(min=1)] = 10) -> None:
    """Whether a job runs exactly once during a failover."""
    if not asyncio.run(_measure(rounds)):
        raise typer.Exit(1)


async def _measure(rounds: int) -> bool:
    async with (
        LoopbackLab((*NODES, APP)) as lab,
        DemoCluster(lab, POSTGRES, more=_TOML) as cluster,
    ):
        await cluster.start()
        for name in DATABASES:
            await cluster.start_steward(name)
        release = await _start_runners(cluster)
        async with asyncio.timeout(120):
            while not _starts(release):  # noqa: ASYNC110 - other processes write the file
                await asyncio.sleep(0.2)
        hit = {}
        for number in range(rounds):
            async with asyncio.timeout(240):
                due_s, state = await _round(cluster, after_claim=number % 2 == 1)
            late = [f"{at_s - due_s:.1f} s" for due, at_s in _starts(release) if due == due_s]
            print(f"round {number + 1}: {state}, started after {late}", flush=True)
            hit[due_s] = state
        print(await _typed(cluster, "jobs", "invoices"), await _typed(cluster, "status"))
        starts = _starts(release)
    counts = Counter(due_s for due_s, _ in starts)
    once = sum(counts[due_s] == 1 and state == "succeeded" for due_s, state in hit.items())
    delays = [at_s - due_s for due_s, at_s in starts if due_s in hit] or [0.0]
    print(f"{once} of {rounds} ran exactly once, load {os.getloadavg()[0]:.1f}")
    print(f"start after due: median {statistics.median(delays):.1f} s, most {max(delays):.1f} s")
    print(f"{sum(n > 1 for n in counts.values())} of all {len(counts)} due times ran twice")
    return once == rounds and max(counts.values()) == 1


async def _start_runners(cluster: DemoCluster) -> Path:
    """Return the directory that stands for both machines' release."""
    room = cluster.lab.scratch_dir / "release"
    room.mkdir()
    (room / "run").write_text(RUN_SCRIPT)
    (room / "run").chmod(0o755)
    for name in ("one", "two"):
        settings = JobRunnerSettings(name, jobs_of(cluster.config), str(room), str(room / "run"))
        (room / name).write_bytes(codec.dump(settings))
        argv = [sys.executable, "-m", "flightmode.daemon.jobs", str(room / name)]
        environment = {"DATABASE_URL": cluster.proxy_url()}
        await cluster.lab.spawn(APP, argv, log=room / f"{name}.log", env=environment)
    return room


def _starts(release: Path) -> list[tuple[int, float]]:
    """Return what the commands themselves have noted: each due time, and when it started."""
    path = release / "starts"
    lines = map(str.split, path.read_text().splitlines() if path.exists() else ())
    return [(int(datetime.fromisoformat(due).timestamp()), float(at)) for due, at in lines]


async def _round(cluster: DemoCluster, *, after_claim: bool) -> tuple[int, str]:
    """Return the due time that the failover has hit, and what `flightmode jobs` says of it."""
    leader = (await cluster.wait_until(lambda x: x.is_healthy, "a healthy cluster", 120)).state.leader
    due_s = next_due_time(jobs_of(cluster.config)[0], time.time() + 0.5)
    async with await psycopg.AsyncConnection.connect(
        cluster.conninfo(leader), dbname=DATABASE, autocommit=True
    ) as link:
        await asyncio.sleep(due_s - time.time())
        query = "SELECT 1 FROM flightmode.runs WHERE due = %s"
        while after_claim and not await (await link.execute(query, (due_s,))).fetchone():
            await link.execute("SELECT pg_sleep(0.001)")
    await cluster.lab.power_off(leader)
    await cluster.wait_until(lambda x: x.state.leader != leader, "a failover")
    await cluster.power_on(leader)
    await cluster.start_steward(leader)
    await cluster.wait_until(lambda x: x.is_healthy, "a healthy cluster", 120)
    while (state := await _state(cluster, due_s)) == "running":  # noqa: ASYNC110 - it polls
        await asyncio.sleep(1)
    return due_s, state


async def _state(cluster: DemoCluster, due_s: int) -> str:
    jobs: list[Any] = json.loads(await _typed(cluster, "jobs", "--json") or "{}").get("jobs", [])
    runs = [run for job in jobs for run in job["runs"] if run["due_wall_s"] == due_s]
    return str(runs[0]["state"]) if runs else "running"


async def _typed(cluster: DemoCluster, *words: str) -> str:
    argv = ["-m", "flightmode.cli.main", *words, "--config", str(cluster.write_operator_toml())]
    done = await asyncio.create_subprocess_exec(sys.executable, *argv, stdout=asyncio.subprocess.PIPE)
    return (await done.communicate())[0].decode()


if __name__ == "__main__":
    clean_exit.run(main)
