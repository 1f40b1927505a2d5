"""docs/how-to/queues.md, with real Celery, RQ, Redis, Sentinel and relays in namespaces."""

import asyncio
import os
import sys
import tomllib
from pathlib import Path

import pytest

from bench.web import web_site
from flightmode.parts.cache.provision.credentials import cache_url, queue_url
from tests.integration.cache_setup import NODES, Machines, wait_for_replica
from tests.integration.cache_setup import machines as machines
from tests.wait import until

pytestmark = [pytest.mark.slow, pytest.mark.hosts, pytest.mark.timeout(600)]

PAGE = web_site.PAGE.with_name("queues.md")
WORK = "def finish(name):\n    open(f'done/{name}', 'w').close()"
TASKS = "from shop.celery import app\nfrom shop.work import finish\ntask = app.task(finish)"
# RQ's jobs get an expiry, so Redis' `volatile-*` would drop them.
ENQUEUE = """
import sys
from shop.queue import queue
from shop.tasks import finish, task
for number in range(100):
    task.delay(f"{sys.argv[1]}-celery-{number}")
    queue.enqueue(finish, f"{sys.argv[1]}-rq-{number}", ttl=3600)
"""
# It writes four times the limit.  Half of the values never expire.
FILL = """
import os, redis
cache, refused = redis.Redis.from_url(os.environ["CACHE_URL"]), 0
for number in range(6400):
    try:
        cache.set(f"page{number}", os.urandom(20_000), ex=3600 if number % 2 else None)
    except redis.OutOfMemoryError:
        refused += 1
print(f"refused: {refused} of 6400")
assert cache.set("one more", 1) and cache.dbsize() < 2000
"""
CLEAR = """
from django.conf import settings
settings.configure(CACHES=CACHES)
from django.core.cache import cache
cache.set("a", 1)
assert cache.get("a") == 1
cache.clear()
assert cache.get("a") is None
"""


class Shop:
    """A project with the page's files."""

    def __init__(self, machines: Machines, *, at_cache_url: bool = False) -> None:
        self.machines, self.home = machines, machines.home / "project"
        (self.home / "done").mkdir(parents=True)
        (self.home / "shop").mkdir()
        celery, rq = web_site.blocks("python", PAGE)
        files = {"__init__": "", "celery": celery, "queue": rq, "tasks": TASKS, "work": WORK}
        for name, text in files.items():
            (self.home / f"shop/{name}.py").write_text(text)
        url = cache_url if at_cache_url else queue_url
        self.variables = {
            "CACHE_URL": cache_url(machines.config, machines.home),
            "QUEUE_URL": url(machines.config, machines.home),
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        }
        self.log = machines.home / "shop.log"

    async def spawn(self, machine: str, *argv: str) -> asyncio.subprocess.Process:
        inside = ("env", "-C", str(self.home), *argv)
        return await self.machines.lab.spawn(machine, inside, log=self.log, env=self.variables)

    async def run_code(self, machine: str, code: str, *arguments: str) -> None:
        process = await self.spawn(machine, sys.executable, "-c", code, *arguments)
        assert await process.wait() == 0, self.log.read_text()[-3000:]

    async def start_workers(self, machine: str) -> None:
        """Start the page's workers.  The loop restarts them, as systemd does."""
        for block in web_site.blocks("toml", PAGE):
            for command in tomllib.loads(block)["app"]["workers"].values():
                await self.spawn(machine, "bash", "-c", f"while :; do {command}; sleep 1; done")

    async def finish_tasks(self, name: str) -> None:
        def count() -> list[int]:
            return [len([*self.home.glob(f"done/{name}-{kind}-*")]) for kind in ("celery", "rq")]

        await until(count, f"the tasks named {name} are done", 180, equals=[100, 100])


async def test_tasks_outlast_a_full_cache_a_failover_and_a_reboot_of_all_machines(
    machines: Machines, capsys: pytest.CaptureFixture[str]
) -> None:
    shop = Shop(machines)
    await shop.run_code("fra", ENQUEUE, "early")
    await shop.run_code("fra", FILL)
    (settings,) = web_site.blocks("python", PAGE.with_name("cache.md"))
    await shop.run_code("fra", settings + CLEAR)
    await wait_for_replica(machines, "fra")

    # A shutdown of all machines at once: no server can hand over.
    for server in machines.servers.values():
        server.terminate()
    for name in NODES:
        await (machines.servers[name].wait() if name in machines.servers else asyncio.sleep(0))
        await machines.lab.power_off(name)
    for name in reversed(NODES):
        await machines.lab.power_on(name)
        await machines.boot(name)
    seen = await until(machines.client().observe_all, "a replica", 120, holds=lambda now: now.replicas)
    primary, other = ("ams", "fra") if seen.primary == machines.host["ams"] else ("fra", "ams")
    await shop.start_workers(other)
    await shop.finish_tasks("early")

    # These are queued while there is no primary, for workers that have lost theirs.
    await machines.lab.power_off(primary)
    await shop.run_code(other, ENQUEUE, "late")
    await shop.finish_tasks("late")
    await shop.run_code(other, FILL)
    with capsys.disabled():
        print("", *(x for x in shop.log.read_text().splitlines() if "refused:" in x), sep="\n")


async def test_a_queue_at_the_address_of_the_cache_outlasts_a_full_cache_and_a_failover(
    machines: Machines,
) -> None:
    shop = Shop(machines, at_cache_url=True)
    await shop.run_code("fra", ENQUEUE, "early")
    await shop.run_code("fra", FILL)
    await wait_for_replica(machines, "fra")
    await machines.lab.power_off("ams")
    await shop.start_workers("fra")
    await shop.finish_tasks("early")
