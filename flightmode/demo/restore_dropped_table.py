"""The demo's dropped table, which only a backup can bring back."""

import asyncio
import json
import sys
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

from flightmode.agent.clock import Clock
from flightmode.demo.cluster.cluster import DemoCluster
from flightmode.demo.lab.run_commands import run
from flightmode.errors import RehearsalFailed
from flightmode.polling import Poll
from flightmode.postgres.sql.login import connect_as_client

ROWS: Final = 50_000
_BACKED_UP_S: Final = 100.0
"""Allows for one retry: a steward waits a minute after a backup has failed."""
_RESTORED_S: Final = 120.0


@dataclass(frozen=True, slots=True)
class TableRestoreResult:
    """The result of the table's restore."""

    rows: int
    took_s: float

    @property
    def has_all_rows(self) -> bool:
        return self.rows == ROWS


async def drop_and_restore(cluster: DemoCluster, clock: Clock) -> TableRestoreResult:
    """Drop a table and restore it, while the cluster serves its clients.

    Raises RehearsalFailed.
    """
    picture = await cluster.wait_until(lambda p: p.is_healthy, "a healthy cluster")
    leader = picture.state.leader
    await _wait_for_first_backup(cluster, leader)
    make = f"CREATE TABLE invoice AS SELECT n, md5(n::text) FROM generate_series(1, {ROWS}) AS n"
    await run_sql(cluster, leader, make)
    before = datetime.now(UTC).isoformat()
    await run_sql(cluster, leader, "DROP TABLE invoice")
    began_s = clock.now_s()
    words = ("restore", "--node", leader, "--at", before, "--table", "invoice")
    (table,) = (await run_flightmode(cluster, *words))["tables"]
    return TableRestoreResult(int(table["rows"]), clock.now_s() - began_s)


async def _wait_for_first_backup(cluster: DemoCluster, leader: str) -> None:
    """Wait for the first backup, which the demo's failures may have interrupted."""
    async for _ in Poll(_BACKED_UP_S, 0.5):
        # Not `status`: it also fails while the rehearsed failures still count as hurt customers.
        try:
            if (await run_flightmode(cluster, "backup", "list"))["newest_wall_s"] is not None:
                return
            why = "none can be restored"
        except RehearsalFailed as failure:
            why = failure.message
    text = f"there was no backup after {_BACKED_UP_S:.0f} s; see {leader}/steward.log"
    raise RehearsalFailed(f"{text}: {why}", hint="flightmode demo --keep")


async def run_flightmode(cluster: DemoCluster, *words: str) -> Any:
    """Run a `flightmode` command, and return its JSON output."""
    toml = str(cluster.write_operator_toml())
    argv = [sys.executable, "-m", "flightmode.cli.main", *words, "--json", "--config", toml]
    return json.loads(await asyncio.to_thread(run, argv, within_s=_RESTORED_S))


async def run_sql(cluster: DemoCluster, node: str, query: str) -> None:
    """Run a statement as the application's user."""
    where = cluster.conninfo(node)
    async with await connect_as_client(where) as link:
        await link.execute(query.encode())
