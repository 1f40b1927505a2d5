"""The setup that the tests of power cuts and forgetful disks share."""

import asyncio
import os
import time

import psycopg

from flightmode.demo.cluster.host_names import NODES
from flightmode.model.backups.backup_archive import WalSegment
from flightmode.model.wal.lsn import Lsn
from tests.integration.backups_setup import by_superuser
from tests.integration.live_cluster import Live
from tests.wait import until

PAYMENTS = "CREATE TABLE payments (id uuid DEFAULT gen_random_uuid())"


async def pay(here: Live, node: str, count: int = 200) -> set[str]:
    """Commit one row after the other, and return the ledger of the acknowledged ones."""
    ledger: set[str] = set()
    async with await psycopg.AsyncConnection.connect(here.cluster.conninfo(node), autocommit=True) as link:
        for _ in range(count):
            cursor = await link.execute("INSERT INTO payments DEFAULT VALUES RETURNING id::text")
            ledger.update(*await cursor.fetchall())
    return ledger


async def pay_and_forget(here: Live, leader: str, forgetful: str | None = None) -> set[str]:
    """Cut all power after some commits, whose WAL the disk of `forgetful`, or else of the leader, then lacks."""
    await by_superuser(here, leader, "CHECKPOINT")
    ((position,),) = await here.sql(leader, "SELECT pg_current_wal_flush_lsn()::text")
    ledger = await pay(here, leader)
    await asyncio.gather(*map(here.lab.power_off, NODES))
    for path in (here.home(forgetful or leader) / "data" / "pg_wal").glob("?" * 24):
        size = path.stat().st_size
        os.truncate(path, min(size, max(0, Lsn.parse(position) - WalSegment.parse(path.name, size).start_lsn(size))))
        os.truncate(path, size)
    return ledger


async def find_lost(here: Live, ledger: set[str], *nodes: str) -> tuple[str, int]:
    """Wait until one of these nodes takes writes.  Return it, and how many rows it lacks."""
    began_s = time.monotonic()

    async def look() -> tuple[str, int] | None:
        asked = (here.sql(each, "SELECT id::text FROM payments FOR SHARE") for each in nodes)
        answers = zip(nodes, await asyncio.gather(*asked, return_exceptions=True), strict=True)
        return next(
            ((x, len(ledger - {row for (row,) in rows})) for x, rows in answers if isinstance(rows, list)), None
        )

    found: tuple[str, int] | None = await until(look, "a primary", 100)
    assert found is not None
    print(f"{found[0]} leads after {time.monotonic() - began_s:.1f} s, and lacks {found[1]} of {len(ledger)} rows")
    return found
