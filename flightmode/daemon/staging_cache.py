"""`python -m flightmode.daemon.staging_cache PORT POLICY`: evicts for the staging site's cache.

It follows the rules of production's cache, so it drops no queue.
"""

import asyncio
import sys
from contextlib import closing

from flightmode.parts.cache.eviction import keep_evicting
from flightmode.parts.cache.redis_admin_client import CacheConnection
from flightmode.signals import reset_signals


async def evict_when_full(port: int, policy: str) -> None:
    """Evict cached values whenever the server fills up.  Never returns.  Raises OSError."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    with closing(writer):
        await keep_evicting(CacheConnection(reader, writer), policy)


if __name__ == "__main__":
    reset_signals()
    try:
        asyncio.run(evict_when_full(int(sys.argv[1]), sys.argv[2]))
    except OSError as failure:
        sys.exit(f"eviction waits for the server: {failure}")
