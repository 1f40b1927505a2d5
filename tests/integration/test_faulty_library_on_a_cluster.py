"""A cluster serves with a server library that is damaged or crashes, and `status` says why it is not green."""

from dataclasses import replace

import psycopg
import pytest

from flightmode.demo.cluster.host_names import APP
from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.faulty_library import break_library, own_postgres, repair_library
from tests.integration.live_cluster import SLOW_DETECTION, Live, live, needs_servers
from tests.integration.postgres_server import FLAVOURS
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, needs_servers]


def lab_with_app(hosts: tuple[str, ...]) -> LoopbackLab:
    return LoopbackLab((*hosts, APP))


async def place_order(here: Live) -> None:
    async def insert() -> bool:
        async with await psycopg.AsyncConnection.connect(here.cluster.proxy_conninfo(), autocommit=True) as client:
            return (await client.execute("INSERT INTO orders VALUES (1)")).rowcount == 1

    await until(insert, "an order is stored", not_yet=psycopg.OperationalError)


async def test_status_names_each_node_that_can_not_load_it_until_the_repair() -> None:
    with own_postgres() as postgres:
        async with live(lab_with_app, replace(FLAVOURS["15"], bin_dir=postgres.bin_dir), timing=SLOW_DETECTION) as here:
            await here.sql((await here.whole()).state.leader, "CREATE TABLE orders (id int)")
            postgres.library.write_bytes(b"damaged")
            await here.cluster.start_proxy()
            await place_order(here)
            for node in here.cluster.policy.database_nodes:
                await here.tells(f"{node} can't load the server library")
            repair_library(postgres.library)
            await here.shows(lambda status: status["green"], "status is green")
            assert here.log(APP, "proxy").count("serving without the server library") == 2


@pytest.mark.parametrize("fault", ["load", "commit of a write"])
async def test_a_quiet_site_outlives_a_library_that_crashes(fault: str) -> None:
    with own_postgres() as postgres:
        async with live(lab_with_app, replace(FLAVOURS["15"], bin_dir=postgres.bin_dir), timing=SLOW_DETECTION) as here:
            await here.sql((await here.whole()).state.leader, "CREATE TABLE orders (id int)")
            break_library(postgres.library, fault)
            await here.cluster.start_proxy()
            await place_order(here)
            await here.tells("backends kept crashing on")
            await here.whole()
            assert here.log(APP, "proxy").count("backends keep crashing") == 1
