"""Two leaders die one after the other, and a person forces the first one back (B3)."""

import shutil

import pytest

from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.backups_setup import backed_up, restored
from tests.integration.cli_on_a_cluster_setup import misses
from tests.integration.forced_failover_with_backups_setup import write_and_store
from tests.integration.live_cluster import Live, live, needs_servers

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]


async def authors(here: Live, node: str, table: str) -> dict[str, int]:
    return dict(await here.sql(node, f"SELECT author, count(*) FROM {table} GROUP BY 1"))


async def test_each_history_is_restored_with_its_own_rows() -> None:
    async with live(LoopbackLab, backups=True) as here:
        await backed_up(here)
        await here.whole()
        await here.sql("ams", "CREATE TABLE orders (author text); CREATE TABLE later ()")
        await write_and_store(here, "ams", "first", 100)
        await here.lab.power_off("ams")
        await here.cluster.wait_until(lambda now: now.state.leader == "fra", "fra to take over")
        in_fras_time = await write_and_store(here, "fra", "abandoned", 300)
        await here.lab.power_off("fra")
        await here.cluster.power_on("ams")
        await misses(here, "fra", ", which had no synchronous standby, is silent")
        repository = here.cluster.directory / "repository"
        away = repository.rename(repository.with_name("away"))
        forced = await here.done("failover", "--accept-data-loss", "--yes", "--without-witness", "--json")
        assert "unknown what the first storage has" in forced.json["why"]
        shutil.rmtree(repository, ignore_errors=True)
        away.rename(repository)
        await write_and_store(here, "ams", "new", 900)
        assert (await here.node("ams"))["timeline"] == 4

        await here.cluster.power_on("fra")
        await restored(here, "ams", "--table", "orders", "--into", "newest")
        assert await authors(here, "ams", "newest.orders") == {"first": 100, "new": 900}
        await restored(here, "ams", "--table", "orders", "--into", "earlier", "--at", in_fras_time)
        assert await authors(here, "ams", "earlier.orders") == {"first": 100, "abandoned": 300}

        await here.whole()
        await here.done("switchover", "--to", "fra")
        await here.whole()
        assert (await here.node("fra"))["timeline"] == 5
        assert await authors(here, "fra", "orders") == {"first": 100, "new": 900}
