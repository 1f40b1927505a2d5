"""Counts the acknowledged tasks that failovers of the cache lose, and times its ordinary commands.

    sudo ./dev bench lost_tasks [--beside CHECKOUT] [--rounds 20]

Real Redis, Sentinels and local addresses in namespaces, with Celery and RQ set up as in the manual.  Both database
nodes queue tasks and run workers.  A ledger has each task whose `delay` or `enqueue` has returned, and each that ran.
Odd rounds cut the power of the primary's machine.  Even rounds cut that machine off, with its application running.

A task that has not run is *held* if its library still has it: Celery redelivers it after `visibility_timeout`, and RQ
retries it or lists it as failed.  Any other is *lost*, and the status is then 1.

The costs are medians on the replica's machine, before the workers start.  The network adds no delay, so add one round
trip between the database nodes to each task.  The other checkout runs after this one.
"""

import asyncio
import json
import os
import sys
from collections import Counter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Final

import typer

from bench.harness import clean_exit
from bench.harness.other_checkout import ROOT, Figures, measure_checkout, write_figures
from bench.web import web_site
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.model.app.cache import QUEUE_DATABASE
from flightmode.parts.cache.provision.credentials import cache_url, queue_url
from tests.integration.cache_setup import NODES, Machines
from tests.wait import until

LIBRARIES: Final = ("celery", "rq")
APPLICATIONS: Final = ("ams", "fra")
PATIENCE_S: Final = 300
PUT_BACK_S: Final = 20
"""The relay puts back within this time what a worker never got."""
WORKERS: Final = (
    "celery -A shop.celery worker --concurrency 1 --hostname $MACHINE",
    "RQ_REDIS_URL=$QUEUE_URL rq worker --with-scheduler",
)
WORK: Final = """
def note(ledger, name):
    with open(ledger, "a") as file:
        file.write(name + "\\n")
"""
TASKS: Final = "from shop.celery import app\nfrom shop.work import note\ntask = app.task(note)"
PRODUCER: Final = """
import os, threading, time, traceback, uuid
from shop.queue import queue
from shop.tasks import note, task

def produce(library, pause_s, enqueue):
    while not os.path.exists("stop"):
        name = f"{library}-{uuid.uuid4().hex}"
        try:
            enqueue(name)
        except Exception:
            traceback.print_exc()
        else:
            note("acknowledged", name)
        time.sleep(pause_s)

threading.Thread(target=produce, args=("rq", 0.4, lambda name: queue.enqueue(note, "done", name, job_id=name))).start()
produce("celery", 0.1, lambda name: task.apply_async(("done", name), task_id=name))
"""
COSTS: Final = """
import json, os, redis, statistics, timeit
from shop.queue import queue
from shop.tasks import note, task

cache = redis.Redis.from_url(os.environ["CACHE_URL"])
calls = {
    "write a cached value": lambda: cache.set("page", bytes(2000)),
    "read a cached value": lambda: cache.get("page"),
    "LPUSH": lambda: queue.connection.lpush("list", bytes(1000)),
    "Celery's delay": lambda: task.delay("costs", "none"),
    "RQ's enqueue": lambda: queue.enqueue(note, "costs", "none"),
}
times = {name: timeit.repeat(call, number=1, repeat=500) for name, call in calls.items()}
costs = {f"{name}, µs": 1e6 * statistics.median(times_s) for name, times_s in times.items()}
queue.connection.delete(*queue.connection.keys())
json.dump(costs, open("costs.json", "w"))
"""


class Shop:
    """A project with the manual's two modules, and its ledger."""

    def __init__(self, machines: Machines) -> None:
        self.machines = machines
        self.home = machines.home / "project"
        (self.home / "shop").mkdir(parents=True)
        celery, rq = web_site.blocks("python", web_site.PAGE.with_name("queues.md"))[:2]
        for name, text in {"__init__": "", "celery": celery, "queue": rq, "tasks": TASKS, "work": WORK}.items():
            (self.home / f"shop/{name}.py").write_text(text)
        (self.home / "acknowledged").touch()
        (self.home / "done").touch()

    async def spawn(self, machine: str, *argv: str) -> asyncio.subprocess.Process:
        config = self.machines.config
        variables = {
            "CACHE_URL": cache_url(config, self.machines.home),
            "QUEUE_URL": queue_url(config, self.machines.home),
            "MACHINE": machine,
            "PATH": os.environ["PATH"],
        }
        log = self.home / f"{machine}.log"
        return await self.machines.lab.spawn(machine, ("env", "-C", str(self.home), *argv), log=log, env=variables)

    async def start(self, machine: str) -> None:
        """Start the producer and the workers.  A loop restarts each worker, as systemd does."""
        await self.spawn(machine, sys.executable, "-c", PRODUCER)
        for command in WORKERS:
            await self.spawn(machine, "bash", "-c", f"while :; do {command}; sleep 1; done")

    def read_ledger(self, name: str) -> Counter[str]:
        return Counter((self.home / name).read_text().split())

    async def wait_for_work(self) -> None:
        """Wait until tasks of both libraries that were queued from now on have run."""
        earlier = self.read_ledger("acknowledged").keys()

        def count_new() -> int:
            libraries = Counter(name.partition("-")[0] for name in self.read_ledger("done").keys() - earlier)
            return min(libraries[library] for library in LIBRARIES)

        await until(lambda: count_new() >= 10, "new tasks run", PATIENCE_S)

    async def read_held_tasks(self) -> bytes:
        """Wait until the queues stay empty, and return a text that has the name of each task that is held."""
        async with self.machines.application("ams") as client:
            client.connection_pool.connection_kwargs["db"] = QUEUE_DATABASE
            for pause_s in (PUT_BACK_S, 5):
                await until(lambda: client.exists("celery", "rq:queue:default"), "no task waits", PATIENCE_S, equals=0)
                await asyncio.sleep(pause_s)
            held = await client.hvals("unacked") + await client.lrange("rq:queue:default:intermediate", 0, -1)
            for registry in ("wip", "failed"):
                held += await client.zrange(f"rq:{registry}:default", 0, -1)
        return b" ".join(held)


async def fail_over(shop: Shop, old: str, new: str, *, cuts_power: bool) -> None:
    machines = shop.machines
    await (machines.lab.power_off if cuts_power else machines.lab.isolate_host)(old)
    await until(machines.client().observe_all, "a new primary", holds=lambda seen: seen.primary == machines.host[new])
    await machines.lab.reconnect_host(old)
    if cuts_power:
        await machines.boot(old)
        await shop.start(old)
    await machines.is_whole(new)
    await shop.wait_for_work()


async def count_tasks(shop: Shop) -> Figures:
    (shop.home / "stop").touch()
    held = await shop.read_held_tasks()
    done = shop.read_ledger("done")
    figures = Figures()
    for library in LIBRARIES:
        acknowledged = [name for name in shop.read_ledger("acknowledged") if name.startswith(library)]
        undone = [name for name in acknowledged if name not in done]
        figures[f"{library}: acknowledged"] = len(acknowledged)
        figures[f"{library}: ran twice"] = sum(done[name] > 1 for name in acknowledged)
        figures[f"{library}: held"] = sum(name.encode() in held for name in undone)
        figures[f"{library}: lost"] = sum(name.encode() not in held for name in undone)
    return figures


async def measure(rounds: int, home: Path) -> Figures:
    async with NamespaceLab(NODES) as lab:
        machines = Machines(lab, home)
        for name in NODES:
            await machines.boot(name)
        await machines.is_whole("ams")
        shop = Shop(machines)
        if await (await shop.spawn("fra", sys.executable, "-c", COSTS)).wait():
            raise RuntimeError((shop.home / "fra.log").read_text())
        for name in APPLICATIONS:
            await shop.start(name)
        await shop.wait_for_work()
        old, new = APPLICATIONS
        for number in range(1, rounds + 1):
            await fail_over(shop, old, new, cuts_power=number % 2 == 1)
            old, new = new, old
            print(f"round {number}: {shop.read_ledger('acknowledged').total()} tasks so far", flush=True)
        return Figures(json.loads((shop.home / "costs.json").read_text())) | await count_tasks(shop)


def main(
    beside: Path | None = None, rounds: int = 20, into: Annotated[Path | None, typer.Option(hidden=True)] = None
) -> None:
    """Print a column for each checkout."""
    if into is not None:
        with TemporaryDirectory(prefix="fm-tasks-") as home:
            return write_figures(into, asyncio.run(measure(rounds, Path(home))))
    sides = [ROOT] if beside is None else [ROOT, beside.resolve()]
    columns = []
    for side in sides:
        columns.append(measure_checkout(side, __file__, "--rounds", str(rounds)))
        print(side, *(f"  {name}: {value:.0f}" for name, value in columns[-1].items()), sep="\n", flush=True)
    if any(columns[0][f"{library}: lost"] for library in LIBRARIES):
        raise typer.Exit(1)
    return None


if __name__ == "__main__":
    clean_exit.run(main)
