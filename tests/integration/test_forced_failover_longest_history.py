"""A forced failover brings back each acknowledged row that the witness or the backups have."""

import os
import signal
import time

import pytest

from flightmode.demo.lab.namespace_lab import NamespaceLab
from tests.integration.backups_setup import backed_up, by_superuser
from tests.integration.cli_on_a_cluster_setup import misses
from tests.integration.forced_failover_with_backups_setup import write_and_store
from tests.integration.live_cluster import Live, live, needs_servers
from tests.wait import until

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.timeout(400), needs_servers]

_AWAITED = "SELECT 1 WHERE current_setting('synchronous_standby_names') LIKE '%wit%'"


async def pay(here: Live, node: str, numbers: range) -> None:
    await until(lambda: here.sql(node, _AWAITED), "commits to wait for the witness")
    await here.sql(node, "".join(f"BEGIN; INSERT INTO payments VALUES ({number}); COMMIT;" for number in numbers))


async def force(here: Live, node: str, lost: str, ledger: range) -> tuple[int, str]:
    """Lose the leader, and force the other node.  Return how many rows of the ledger it has, and the outcome."""
    await here.lab.power_off(lost)
    await here.cluster.power_on(node)
    await misses(here, lost, ", which had no synchronous standby, is silent")
    began_s = time.monotonic()
    why = (await here.done("failover", "--accept-data-loss", "--yes", "--json")).json["why"]
    found = len({number for (number,) in await here.sql(node, "SELECT number FROM payments")} & {*ledger})
    print(f"{found} of {len(ledger)} rows after {time.monotonic() - began_s:.1f} s: {why}", flush=True)
    return found, why


async def test_a_diverged_node_is_rebuilt_and_a_standby_that_was_away_gets_the_archive() -> None:
    async with live(NamespaceLab, backups=True) as here:
        await backed_up(here)
        await here.whole()
        await here.sql("ams", "CREATE TABLE payments (number int); CREATE TABLE orders (a text); CREATE TABLE later ()")
        await here.lab.isolate_host("ams")
        await by_superuser(here, "ams", "SET synchronous_commit = local; CREATE TABLE unsent ()")
        await here.lab.power_off("ams")
        await here.cluster.wait_until(lambda now: now.state.leader == "fra", "fra to take over")
        await write_and_store(here, "fra", "stored", 1)
        await pay(here, "fra", range(200))
        diverged, rebuilt = await force(here, "ams", "fra", range(200))
        kept = list(here.home("ams").glob("data.old-*"))

        await here.cluster.power_on("fra")
        await here.whole()
        await here.lab.power_off("fra")
        await pay(here, "ams", range(200, 400))
        await write_and_store(here, "ams", "stored", 1)
        os.kill(here.pid("wit", "wal"), signal.SIGKILL)
        away, completed = await force(here, "fra", "ams", range(200, 400))

        assert (diverged, away) == (200, 200)
        assert len(kept) == 1
        assert kept[0].name in rebuilt
        assert "unknown what the witness has" in completed
