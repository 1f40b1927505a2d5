"""Runs a current and an old Celery through failovers of the cache, and counts their stalls.

    sudo ./dev bench celery_failovers [--rounds 20]

Real Redis, Sentinels and relays in namespaces.  The workers run on the witness, which stays up.  Odd rounds cut
the primary's power, and even rounds are planned hand-overs.  Each version runs with the manual's settings and with
Celery's defaults.  A worker that exits is started again, as by systemd.  One that stalls is killed.
"""

import asyncio
import os
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import psutil

from bench.harness import clean_exit
from bench.web import web_site
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.parts.cache.provision.credentials import queue_url
from tests.integration.cache_setup import NODES, Machines
from tests.integration.old_libraries_setup import install_old_libraries
from tests.wait import until

STALLED_S: Final = 30
DATABASES: Final = {"current-manual": 11, "current-defaults": 12, "old-manual": 13, "old-defaults": 14}
DEFAULTS: Final = """
import os
from celery import Celery
app = Celery("shop", broker=os.environ["QUEUE_URL"], include=["shop.tasks"])
"""
TASKS: Final = """
import pathlib
from shop.celery import app
@app.task(name="touch")
def touch():
    pathlib.Path("done").touch()
"""
PRODUCER: Final = """
import contextlib, sys, time
from celery import Celery
apps = [Celery(broker=url) for url in sys.stdin.read().split()]
while True:
    for app in apps:
        with contextlib.suppress(Exception):
            app.send_task("touch", retry=False)
    time.sleep(0.5)
"""


class Worker:
    """One version of Celery with one kind of settings."""

    def __init__(self, machines: Machines, name: str, old_packages: Path) -> None:
        self.machines = machines
        self.name = name
        self.home = machines.home / name
        self.url = f"{queue_url(machines.config, machines.home).rpartition('/')[0]}/{DATABASES[name]}"
        self.packages = old_packages if name.startswith("old") else None
        self.counts: Counter[str] = Counter()
        self.process: asyncio.subprocess.Process | None = None
        manual = web_site.blocks("python", web_site.PAGE.with_name("queues.md"))[0]
        (self.home / "shop").mkdir(parents=True)
        (self.home / "shop/celery.py").write_text(manual if name.endswith("manual") else DEFAULTS)
        (self.home / "shop/tasks.py").write_text(TASKS)

    async def keep_running(self) -> None:
        python = (sys.executable, "-S") if self.packages else (sys.executable,)
        argv = ("env", "-C", str(self.home), *python, "-m", "celery", "-A", "shop.celery", "worker", "-c", "1")
        variables = {"QUEUE_URL": self.url, "PYTHONPATH": str(self.packages or ""), "PATH": os.environ["PATH"]}
        while True:
            self.process = await self.machines.lab.spawn("wit", argv, log=self.home / "log", env=variables)
            await self.process.wait()
            self.counts["exits"] += 1
            await asyncio.sleep(1)

    async def wait_for_task(self, within_s: float) -> None:
        done = self.home / "done"
        done.unlink(missing_ok=True)
        await until(done.exists, f"{self.name} does a task", within_s)

    async def observe_recovery(self) -> str:
        began_s = time.monotonic()
        with suppress(AssertionError):
            await self.wait_for_task(STALLED_S)
            return f"{self.name} {time.monotonic() - began_s:.0f} s"
        assert self.process is not None
        self.counts["stalls"] += 1
        self.counts["exits"] -= 1
        main_process = psutil.Process(self.process.pid)
        for process in (*main_process.children(recursive=True), main_process):
            process.kill()
        await self.wait_for_task(120)
        return f"{self.name} STALLED"


async def _start_clients(machines: Machines, workers: list[Worker]) -> None:
    """Give the witness a local address of the cache, and a producer of two tasks a second for each worker."""
    await machines.start_second_relay("wit", machines.config.cache.port)
    urls = machines.home / "urls"
    urls.write_text(" ".join(worker.url for worker in workers))
    await machines.spawn("wit", "sh", "-c", f'exec "$0" -c "$1" < {urls}', sys.executable, PRODUCER)


async def _fail_over(machines: Machines, old: str, new: str, *, is_planned: bool) -> None:
    if is_planned:
        await (await machines.verb(old, "hand-over")).wait()
        machines.servers[old].terminate()
        await machines.servers[old].wait()
        machines.servers[old] = await machines.verb(old, "server")
    else:
        await machines.lab.power_off(old)
    await until(machines.client().observe_all, "a new primary", holds=lambda seen: seen.primary == machines.host[new])
    if not is_planned:
        await machines.lab.power_on(old)
        await machines.boot(old)


async def _measure(rounds: int, home: Path, old_packages: Path) -> None:
    async with NamespaceLab(NODES) as lab:
        machines = Machines(lab, home)
        for name in NODES:
            await machines.boot(name)
        await machines.is_whole("ams")
        workers = [Worker(machines, name, old_packages) for name in DATABASES]
        await _start_clients(machines, workers)
        supervisors = [asyncio.create_task(worker.keep_running()) for worker in workers]
        try:
            await asyncio.gather(*(worker.wait_for_task(120) for worker in workers))
            for number in range(1, rounds + 1):
                old, new = ("ams", "fra") if number % 2 else ("fra", "ams")
                await _fail_over(machines, old, new, is_planned=number % 2 == 0)
                recoveries = await asyncio.gather(*(worker.observe_recovery() for worker in workers))
                print(f"{number}: {', '.join(recoveries)}", flush=True)
                await machines.is_whole(new)
        finally:
            for supervisor in supervisors:
                supervisor.cancel()
            for worker in workers:
                print(f"{worker.name}: {worker.counts['stalls']} stalls, {worker.counts['exits']} exits", flush=True)


def main(rounds: int = 20) -> None:
    """Print after each failover how long each worker took to do a task again."""
    old_packages = install_old_libraries()
    with TemporaryDirectory(prefix="fm-celery-") as home:
        asyncio.run(_measure(rounds, Path(home), old_packages))


if __name__ == "__main__":
    clean_exit.run(main)
