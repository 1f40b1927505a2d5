"""Runs a program for each driver while the database fails over.  They retry as docs/how-to/applications.md says."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import psycopg
import pytest
import pytest_asyncio

from flightmode.agent.clock import SystemClock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.cluster.host_names import APP, NODES
from flightmode.demo.failure_scenarios import KILL, SWITCHOVER, ScenarioStage, run_scenario
from flightmode.demo.lab.loopback_lab import LoopbackLab
from flightmode.demo.lab.namespace_lab import NamespaceLab
from flightmode.demo.load.proxied_workload import ClientErrorSummary, ProxiedWorkload
from tests.integration.live_cluster import BIN, TIMING, Live, needs_servers
from tests.integration.server_dirs import with_logs
from tests.wait import until

ORDER_PROGRAMS = Path(__file__).with_name("order_programs")
PROGRAMS = ("psycopg", "asyncpg", "sqlalchemy", "django")

pytestmark = [
    pytest.mark.integration,
    pytest.mark.slow,
    pytest.mark.timeout(150),
    pytest.mark.asyncio(loop_scope="module"),
    needs_servers,
]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def here() -> AsyncIterator[Live]:
    """A cluster with an application's host, and the proxy on it.

    Its clients share two processors with other tests, so their transactions get more time.
    """
    make_lab = LoopbackLab if NamespaceLab.unavailable_reason() else NamespaceLab
    async with (
        with_logs(make_lab((*NODES, APP))) as lab,
        DemoCluster(lab, BIN, timing={**TIMING, "settle_s": 5.0}) as cluster,
    ):
        await cluster.start()
        await cluster.make_database()
        yield Live(cluster, lab, cluster.write_operator_toml())


async def tables(here: Live) -> set[str]:
    leader = (await here.picture()).state.leader
    found = await here.sql(leader, "SELECT relname FROM pg_class WHERE relname LIKE '%_orders'")
    return {str(name) for (name,) in found}


async def test_an_application_notices_nothing_of_a_failover(here: Live) -> None:
    """All four run at once. The database has exactly the orders that each program counted."""
    url = here.cluster.proxy_url()
    running: dict[str, asyncio.subprocess.Process] = {}
    try:
        for name in PROGRAMS:
            running[name] = await asyncio.create_subprocess_exec(
                sys.executable,
                ORDER_PROGRAMS / f"{name}_orders.py",
                env={**os.environ, "DATABASE_URL": url},
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
            )

        async def all_live() -> None:
            dead = [name for name, each in running.items() if each.returncode is not None]
            assert not dead, [await running[name].communicate() for name in dead]

        async def all_write() -> bool:
            await all_live()
            return await tables(here) == {f"{name}_orders" for name in PROGRAMS}

        await until(all_write, "four programs to write")
        async with ProxiedWorkload(here.cluster.proxy_conninfo(), writers=2) as others:
            await others.create_tables()
            others.start()
            stage = ScenarioStage(here.cluster, others, SystemClock(), print)
            killed, switched = [await run_scenario(each, stage) for each in (KILL, SWITCHOVER)]
            await others.stop()
        await all_live()
        assert killed.errors is not None
        assert killed.errors.has_only_allowed_errors
        assert switched.errors == ClientErrorSummary(0, 0, 0, ()), others.faults
        leader = (await here.picture()).state.leader
        fewest = f"SELECT least({', '.join(f'(SELECT count(*) FROM {name}_orders)' for name in PROGRAMS)})"
        await until(lambda: here.sql(leader, fewest), "each has over 50 orders", holds=lambda rows: rows[0][0] > 50)
        for each in running.values():
            each.send_signal(signal.SIGTERM)
        said = {name: await each.communicate() for name, each in running.items()}
    finally:
        for each in running.values():
            if each.returncode is None:
                each.kill()
                await each.wait()
    assert {name: errors for name, (_, errors) in said.items() if errors} == {}
    leader = (await here.whole()).state.leader
    for name, (out, _) in said.items():
        placed = int(out)
        assert placed > 50, name
        query = f"SELECT count(*), count(DISTINCT id), max(id) FROM {name}_orders"
        assert await here.sql(leader, query) == [(placed, placed, placed - 1)]
        stock = await here.sql(leader, f"SELECT -pieces FROM {name}_stock")
        assert stock == [(placed,)], name


async def test_the_nodes_hear_of_a_client_that_gets_no_server(here: Live) -> None:
    """Other clients hold all servers of the pool in transactions. The cluster is healthy."""
    url, size = here.cluster.proxy_conninfo(), here.cluster.config.proxy.pool_size
    async with AsyncExitStack() as others:
        for _ in range(size):
            link = await psycopg.AsyncConnection.connect(url)
            await others.enter_async_context(link)
            await link.execute("SELECT 1")
        late = await psycopg.AsyncConnection.connect(url, autocommit=True)
        waiting = asyncio.create_task(late.execute("SELECT 1"))

        async def hears() -> bool:
            answers = [await here.asks(node, "/clients") for node in NODES]
            told = [each for answer in answers for each in answer.json["proxies"]]
            return any(each["proxy"] == APP and each["waits_s"] > 0 for each in told)

        await until(hears, "a node to hear of it", 60)
        assert not waiting.done()
    async with late:
        await waiting


async def test_the_check_of_the_proxy_says_what_it_would_do(here: Live) -> None:
    toml = here.cluster.directory / "app.toml"
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "flightmode.cli.main", "proxy", "check", "--config", toml),
        stdout=asyncio.subprocess.PIPE,
        start_new_session=True,
    )
    out, _ = await process.communicate()
    assert process.returncode == 0
    assert b"it will listen on 127.0.0.1:6432" in out
    assert b"servers: ams, fra" in out
