"""Measures how long the dashboard takes to show a month, and what it costs the API's process.

    ./dev bench dashboard [--rounds 5]

Three nodes on loopback each have 30 days of samples, one every 10 s.  Chromium opens the page
through the local port of `flightmode dashboard`.  The time is from the press on Month until the
plots and the incidents are on the page.  The goal is 1 s.
"""

import asyncio
import shutil
import statistics
import time
from pathlib import Path
from typing import Annotated

import psutil
import typer

from bench.harness import clean_exit
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.config_files import chown_to_node_user
from flightmode.demo.cluster.host_names import NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.monitoring.history_record import FILE
from tests.browser import browser
from tests.dashboard_page import forwarded, show_month
from tests.record_month import fill_month

POSTGRES = Path("/usr/lib/postgresql/15/bin")


def main(rounds: Annotated[int, typer.Option(min=1, max=100)] = 5) -> None:
    """The time that a month takes in the dashboard."""
    asyncio.run(_measure(rounds))


async def _measure(rounds: int) -> None:
    async with LoopbackLab(NODES) as lab, DemoCluster(lab, POSTGRES) as cluster:
        fill_month(lab.scratch_dir / FILE, time.time(), old_every_s=10)
        for name in NODES:
            shutil.copy(lab.scratch_dir / FILE, cluster.directory / name / "state")
            chown_to_node_user(cluster.directory / name / "state")
        await cluster.start()
        before, times_s = _memory(cluster), []
        async with (
            forwarded(cluster.write_operator_toml()) as session,
            browser(f"http://{session.host}") as page,
        ):
            for _ in range(rounds):
                await page.goto(session.new_login_link())
                times_s.append(await show_month(page))
        print(f"a month: median {statistics.median(times_s):.2f} s, most {max(times_s):.2f} s")
        for name, after in _memory(cluster).items():
            print(f"the API of {name}: {before[name]:.0f} MB before the page, {after:.0f} MB after")


def _memory(cluster: DemoCluster) -> dict[str, float]:
    """Return the PSS of each node's API, in MB."""
    return {
        name: child.memory_full_info().pss / 1e6
        for name in NODES
        for child in psutil.Process(cluster.find_process(name, "agent").pid).children()
        if "flightmode.daemon.api" in child.cmdline()
    }


if __name__ == "__main__":
    clean_exit.run(main)
