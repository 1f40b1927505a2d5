"""The setup that `test_forced_failover_with_backups.py` shares with other tests."""

import time
from datetime import UTC, datetime

from tests.integration.backups_setup import by_superuser, listed
from tests.integration.live_cluster import Live
from tests.wait import until


async def write_and_store(here: Live, node: str, author: str, count: int) -> str:
    """Write rows, wait until they are in the backups, and return a moment just after them."""

    async def serves() -> bool:
        return bool((await here.status(node))["writes"] == node)

    await until(serves, f"{node} to take writes")
    await here.sql(node, f"INSERT INTO orders SELECT '{author}' FROM generate_series(1, {count})")
    moment = datetime.now(UTC).isoformat()
    await here.sql(node, "INSERT INTO later DEFAULT VALUES")
    written_s = time.time()
    await by_superuser(here, node, "SELECT pg_switch_wal()")
    await listed(
        here,
        lambda found: (found["newest_wall_s"] or 0) > written_s and found["problem"] is None,
        f"the rows of {node} to be stored",
    )
    return moment
