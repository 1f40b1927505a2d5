"""`python -m flightmode.daemon.staging_cache PORT POLICY`: evicts for the staging site's cache.

It follows the rules of production's cache, so it drops no queue.
"""

import sys
import time

from flightmode.parts.cache.blocking_connection import connect_blocking
from flightmode.parts.cache.eviction import keep_evicting
from flightmode.signals import reset_signals


def evict_when_full(port: int, policy: str) -> None:
    """Evict cached values whenever the server fills up.  Never returns.  Raises OSError."""
    with connect_blocking("127.0.0.1", port) as connection:
        for pause_s in keep_evicting(connection, policy):
            time.sleep(pause_s)


if __name__ == "__main__":
    reset_signals()
    try:
        evict_when_full(int(sys.argv[1]), sys.argv[2])
    except OSError as failure:
        sys.exit(f"eviction waits for the server: {failure}")
