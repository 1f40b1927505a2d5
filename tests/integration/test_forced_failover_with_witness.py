"""A primary that ran alone is destroyed, and one command brings every acknowledged row back."""

import asyncio
import time
from itertools import count

import psycopg
import pytest

from flightmode.demo.lab.loopback_lab import LoopbackLab
from tests.integration.backups_setup import backed_up, by_superuser, restored, use_newest_pgbackrest
from tests.integration.cli_on_a_cluster_setup import misses
from tests.integration.forced_failover_with_backups_setup import write_and_store
from tests.integration.live_cluster import Live, live, needs_servers
from tests.integration.postgres_server import FLAVOURS, need
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(500), needs_servers]

_AWAITED = "SELECT 1 WHERE current_setting('synchronous_standby_names') LIKE '%wit%'"


async def write_until_lost(here: Live, acknowledged: set[int]) -> None:
    for number in count():
        try:
            await here.sql("ams", f"INSERT INTO payments VALUES ({number})")
        except psycopg.OperationalError:
            return
        acknowledged.add(number)


async def read_payments(here: Live, table: str) -> set[int]:
    return {number for (number,) in await here.sql("fra", f"SELECT number FROM {table}")}


@pytest.mark.parametrize("major", ["15", "19"])
async def test_the_returned_standby_gets_every_acknowledged_row_from_the_witness(
    major: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    need(major)
    if major == "19":
        use_newest_pgbackrest(monkeypatch)
    async with live(LoopbackLab, FLAVOURS[major], backups=True) as here:
        await backed_up(here)
        await here.whole()
        await here.sql("ams", "CREATE TABLE payments (number int); CREATE TABLE orders (a text); CREATE TABLE later ()")
        await here.lab.power_off("fra")
        await until(lambda: here.sql("ams", _AWAITED), "commits to wait for the witness")

        acknowledged: set[int] = set()
        writing = asyncio.create_task(write_until_lost(here, acknowledged))
        await until(lambda: len(acknowledged) >= 30, "rows to be written")
        await by_superuser(here, "ams", "SELECT pg_switch_wal()")
        switched_s, before = time.time(), len(acknowledged)
        await until(lambda: len(acknowledged) >= before + 30, "more rows to be written")
        await here.lab.power_off("ams")
        await writing
        data = here.home("ams") / "data"
        lost = data.rename(here.home("ams") / "lost")

        await here.cluster.power_on("fra")
        await misses(here, "ams", ", which had no synchronous standby, is silent")
        forced = await here.done("failover", "--accept-data-loss", "--yes", "--to", "fra", "--json")
        assert acknowledged <= await read_payments(here, "payments")
        completion = forced.json["completion"]
        assert (completion["witness_unused"], completion["added_bytes"] > 0) == (None, True)
        assert completion["last_commit_wall_s"] > switched_s
        assert "unknown whether ams went on without wit" in forced.json["why"]

        # The backups get the witness's rows too, and the old primary's data is kept.
        await write_and_store(here, "fra", "new", 1)
        assert (await here.node("fra"))["timeline"] == 3
        lost.rename(data)
        await here.cluster.power_on("ams")
        await restored(here, "fra", "--table", "payments", "--into", "newest")
        assert acknowledged <= await read_payments(here, "newest.payments")
        await here.whole()
        assert len(list(here.home("ams").glob("data.old-*"))) == 1
