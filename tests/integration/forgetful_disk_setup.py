"""The setup that `test_forgetful_disk.py` shares with other tests."""

import asyncio
import time

import psycopg

from tests.integration.live_cluster import Live
from tests.wait import until


async def pay(here: Live, node: str, count: int = 200) -> set[str]:
    """Commit one row after the other, and return the ledger of the acknowledged ones."""
    ledger: set[str] = set()
    async with await psycopg.AsyncConnection.connect(here.cluster.conninfo(node), autocommit=True) as link:
        for _ in range(count):
            cursor = await link.execute("INSERT INTO payments DEFAULT VALUES RETURNING id::text")
            ledger.update(*await cursor.fetchall())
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
