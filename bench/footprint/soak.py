"""Runs a cluster under load for hours, with fast schedules and many failovers, and shows what grows.

    ./dev bench soak [--minutes 120] [--every 2.5] [--customers 8]

It runs on loopback: three nodes, backups, alerts, the proxy, an entry with a Django site, the cache,
a job, staging copies, the dashboard and the status page.  Deploys need hosts, and the drills' guard refuses
a cluster that fails so often.  A failover kills only PostgreSQL, so that all other processes live through
the whole run.  A primary that crashes often restarts in its place, and a switchover then follows.

It compares the end with minute 15, or with a third of a shorter run.  It exits with 1 if memory or
descriptors have grown, an order was lost, or a part did no work.  Most bounds of the files take days
to reach, so compare those with contributing/bounds.md.
"""

import asyncio
import compileall
import itertools
import json
import os
import signal
import time
from collections import Counter, defaultdict
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Annotated

import aiohttp
import psutil
import psycopg
import redis.asyncio as redis
import tomlkit
import typer
from aiohttp.test_utils import RawTestServer
from aiohttp.web import BaseRequest, Response

import flightmode
from bench.footprint.optional_parts import build_cache_table, find_evictor, start_cache, start_job_runner
from bench.footprint.soak_meter import SoakSample, format_tables, list_growth, take_sample
from bench.harness import clean_exit
from bench.web.web_cluster import POSTGRES, ROOM, WebCluster, web_cluster
from bench.web.web_customers import Customers, Orders, summary
from flightmode.config.derived.derived_values import api_url
from flightmode.config.status_page import StatusPage
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.config_files import chown_to_node_user
from flightmode.demo.cluster.host_names import APP, DATABASES, NODES
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.model.app import jobs
from flightmode.parts.cache.provision.credentials import cache_secrets, cache_url
from flightmode.pki import client_context
from flightmode.pki.private_files import write_private
from tests.integration.object_storage import ObjectStorage
from tests.integration.status_page_setup import give_key, section_of, stored

_JOBS = """
[databases.ledger]
[app]
command = "false"
database = "ledger"
[jobs.invoices]
schedule = "* * * * *"
command = "true"
"""
_BACKUPS = {"archive_every_s": 10, "every_hours": 0.1, "full_every_days": 0.01, "keep_full": 2}
"""The fastest that flightmode.toml allows: a backup every 6 minutes, and a full one every 14."""
_REHEARSE_DAYS = 0.002
_CERTIFICATE_S = 480
_WARM_MINUTES = 15
_HEAL_S = 180
_PAGES = ("/status", "/metrics", "/alerts", "/dashboard/now", "/dashboard/series", "/dashboard/incidents")
_WORK = ("failovers", "backups", "rehearsals", "certificates", "kept job runs", "heartbeats", "cache writes", "pages")


def main(
    minutes: Annotated[float, typer.Option(min=1)] = 120.0,
    every: Annotated[float, typer.Option(help="Minutes between two failovers.", min=0.25)] = 2.5,
    customers: Annotated[int, typer.Option(min=2, max=50)] = 8,
) -> None:
    """What grows in a cluster that runs for long."""
    # A process that compiles its modules keeps more memory than an installed one.
    compileall.compile_dir(Path(flightmode.__file__).parent, quiet=1)
    wrong = asyncio.run(_soak(minutes, every, customers))
    print("", *wrong or ["No process has grown."], sep="\n")
    if wrong:
        raise typer.Exit(1)


async def _soak(minutes: float, every: float, count: int) -> list[str]:
    done, cache, samples = Counter[str](), build_cache_table(), list[SoakSample]()
    async with AsyncExitStack() as stack:
        outside = await stack.enter_async_context(RawTestServer(partial(_answer_as_outside, done), host="127.0.0.1"))
        page = section_of(stack.enter_context(ObjectStorage()))
        build = partial(_build_cluster, f"127.0.0.1:{outside.port}", page)
        web = await stack.enter_async_context(
            web_cluster((*NODES, APP), _JOBS + cache, build=build, certificate_s=_CERTIFICATE_S, through_proxy=True)
        )
        cluster = web.cluster
        pids = {"job runner": await start_job_runner(cluster), **await start_cache(cluster, stack, cache)}
        pids |= _find_daemons(web)
        stack.callback(_print_tables, samples)
        with Customers(web.door, count, pause_s=0.4) as customers:
            async with asyncio.TaskGroup() as group:
                loads = [group.create_task(each(cluster, done)) for each in (_fill_cache, _watch_pages)]
                began_s = time.monotonic()
                # After two failovers each node has its role again, so the samples can be compared.
                for number in range(1, 2 * max(2, round(minutes / every / 2)) + 1):
                    await _fail_over(web, done)
                    if number % 4 == 1:
                        await _make_staging_copy(web, done)
                    await asyncio.sleep(began_s + number * every * 60 - time.monotonic())
                    if number % 2 == 0 and number * every >= min(_WARM_MINUTES, minutes / 3):
                        pids.setdefault("evictor", max(find_evictor(cluster), key=lambda x: x.memory_info().rss).pid)
                        samples.append(await take_sample(cluster, pids, number * every))
                        own_mb = sum(each.own_mb for each in samples[-1].processes.values())
                        print(f"minute {number * every:g}: {own_mb:.0f} MB, {dict(done)}", flush=True)
                for each in loads:
                    each.cancel()
        done["status pages"] = int((await asyncio.to_thread(stored, page)).status == 200)
        wrong = await _check_work(web, customers, done)
    return [*wrong, *list_growth(samples[0], samples[-1])]


def _print_tables(samples: list[SoakSample]) -> None:
    """Print the first, middle and last sample.  A run that fails late still shows them."""
    if samples:
        print(*format_tables([samples[at] for at in sorted({0, len(samples) // 2, len(samples) - 1})]), sep="\n")


async def _make_staging_copy(web: WebCluster, done: Counter[str]) -> None:
    """A failure is printed and counted, so that the hours before it are not lost."""
    leader = (await web.cluster.wait_until(lambda now: now.is_healthy, "a healthy cluster", _HEAL_S)).state.leader
    (standby,) = set(DATABASES) - {leader}
    try:
        await web.types("staging", "up", "--on", standby, "--keep-real-data")
        await web.types("staging", "down", "--on", standby)
        done["staging copies"] += 1
    except RuntimeError as error:
        print(error, flush=True)
        done["failed staging copies"] += 1


async def _answer_as_outside(done: Counter[str], request: BaseRequest) -> Response:
    """Stand in for the owner's webhook, the heartbeat's service and the list of registries."""
    done[request.path.split("/")[1]] += 1
    return Response(text='{"services": []}', content_type="application/json")


def _build_cluster(outside: str, page: StatusPage, lab: LoopbackLab, more: str) -> DemoCluster:
    storage = lab.scratch_dir / "repository"
    storage.mkdir(mode=0o700)
    chown_to_node_user(storage)
    backup = {"kind": "directory", "path": str(storage), "rehearse_every_days": _REHEARSE_DAYS, **_BACKUPS}
    status_page = {"bucket": page.bucket, "endpoint": page.endpoint, "ca_file": str(page.ca_file), "every_s": 60}
    cluster = DemoCluster(
        lab,
        POSTGRES,
        parameters=ROOM,
        backups=tomlkit.dumps({"backup": backup}),
        people={"owner": f"json://{outside}/alerts"},
        alerts={"repeat_every_s": 30, "heartbeat_every_s": 10, "domain_registries": f"http://{outside}/registries"},
        more=more + tomlkit.dumps({"status_page": status_page}),
    )
    for name in ("", *NODES):
        give_key(cluster.directory / name / "secrets")
    for name, node in cluster.config.nodes.items():
        write_private(cluster.directory / name / "secrets" / "heartbeat-url", f"http://{outside}/heartbeats\n")
        for path, secret in cache_secrets(cluster.config, cluster.directory, node.kind).items():
            write_private(cluster.directory / name / path, secret)
    return cluster


def _find_daemons(web: WebCluster) -> dict[str, int]:
    pids = {"proxy": web.cluster.find_process(APP, "proxy").pid}
    for name in NODES:
        for what in ("agent", "steward", "etcd", "wal", *(("fence",) if name in DATABASES else ())):
            pids[f"{name} {what}"] = web.cluster.find_process(name, what).pid
        children = psutil.Process(pids[f"{name} agent"]).children()
        pids[f"{name} API"] = next(each.pid for each in children if "flightmode.daemon.api" in " ".join(each.cmdline()))
    for entry in web.entries:
        programs = {"entry's controller": entry.controller, "entry's HAProxy": entry.haproxy, "nginx": entry.nginx}
        pids |= {f"{entry.name} {what}": each.pid for what, each in programs.items() if each is not None}
    return pids


async def _fail_over(web: WebCluster, done: Counter[str]) -> None:
    """Kill the primary.  If it only restarts in its place, switch over, so that the roles change each time."""
    cluster = web.cluster
    leader = (await cluster.wait_until(lambda now: now.is_healthy, "a healthy cluster", _HEAL_S)).state.leader
    os.kill(cluster.postmaster_pid(leader), signal.SIGKILL)
    await cluster.wait_until(lambda now: not now.is_healthy, "the crash to show")
    if (await cluster.wait_until(lambda now: now.is_healthy, "the cluster to heal", _HEAL_S)).state.leader != leader:
        done["failovers"] += 1
        return
    await web.types("switchover", "--yes")
    await cluster.wait_until(lambda now: now.is_healthy and now.state.leader != leader, "the switchover", _HEAL_S)
    done["switchovers"] += 1


async def _fill_cache(cluster: DemoCluster, done: Counter[str]) -> None:
    """Write new keys for ever, so that the evictor has to work from the second minute on."""
    async with redis.Redis.from_url(cache_url(cluster.config, cluster.directory), socket_timeout=5) as cache:
        while True:
            try:
                await cache.set(os.urandom(8).hex(), bytes(30_000))
                done["cache writes"] += 1
            except redis.RedisError as error:
                when = "" if done["cache writes"] else " before the first success"
                done[f"cache writes with {type(error).__name__}{when}"] += 1
            await asyncio.sleep(0.1)


async def _watch_pages(cluster: DemoCluster, done: Counter[str]) -> None:
    """Ask what an open dashboard and Prometheus ask, and count the results of the schedules."""
    seen = defaultdict[str, set[object]](set)
    connector = aiohttp.TCPConnector(ssl=client_context(cluster.directory / "operator", "client"))
    async with aiohttp.ClientSession(connector=connector, raise_for_status=True) as session:
        for node, path in itertools.cycle(itertools.product(NODES, (*_PAGES, "/backups"))):
            await asyncio.sleep(0.5)
            try:
                async with session.get(api_url(cluster.config, node) + path) as answer:
                    body = await answer.read()
            except aiohttp.ClientError:
                done[f"failed {path}"] += 1
                continue
            done["pages"] += 1
            if path == "/backups":
                found = json.loads(body)
                seen["backups"] |= {each["label"] for each in found["backups"]}
                seen["failed rehearsals" if found["rehearsal_problem"] else "rehearsals"].add(found["rehearsed_wall_s"])
            elif path == "/status":
                seen["certificates"].add((json.loads(body)["entry"] or {}).get("certificate_ends_wall_s"))
            for what, some in seen.items():
                done[what] = len(some - {None})


async def _check_work(web: WebCluster, customers: Customers, done: Counter[str]) -> list[str]:
    """A part that did nothing can't grow, so its figures would prove nothing."""
    async with await psycopg.AsyncConnection.connect(web.conninfo) as link:
        rows = await (await link.execute("SELECT number FROM orders")).fetchall()
    async with await psycopg.AsyncConnection.connect(web.conninfo, dbname=jobs.DATABASE) as link:
        runs = await link.execute("SELECT FROM flightmode.runs WHERE state = 'succeeded'")
        done["kept job runs"] = runs.rowcount
    orders = Orders.of(customers.requests, (number for (number,) in rows))
    print(f"\n{summary(customers.requests)}\n{orders}\n{dict(done)}, load {os.getloadavg()[1]:.1f}")
    wrong = [str(orders)] if orders.lost or orders.twice or not orders.acknowledged else []
    return [*wrong, *(f"there were no {what}" for what in (*_WORK, "staging copies", "status pages") if not done[what])]


if __name__ == "__main__":
    clean_exit.run(main)
