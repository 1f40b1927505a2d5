"""Finds the primary by probing all nodes at once.

libpq tries hosts one after the other, and a dead host costs it a whole timeout.  Here every node
has its own prober with an open connection, so a promoted standby shows as writable within one
probe, without a new login.  All clients of a program share one finder, so that sixteen of them
don't flood a starting server.
"""

import asyncio
from collections.abc import Callable, Mapping

import psycopg

from flightmode.demo.load.connection import DeadlineConnection, close_if_open

PROBE_EVERY_S = 0.025
PROBE_DEADLINE_S = 0.5

# The timeline of what is being written, 0 where nothing can be.  The control file's timeline
# would be of the last checkpoint, which after a promotion may be minutes away.
TIMELINE = """
SELECT CASE
    WHEN pg_is_in_recovery() OR current_setting('transaction_read_only') = 'on' THEN 0
    ELSE ('x' || left(pg_walfile_name(pg_current_wal_insert_lsn()), 8))::bit(32)::integer
END
"""


class PrimaryFinder:
    """Searches for the primary while a client needs it.

    If two nodes are writable, the one on the higher timeline wins.  The other has not yet learned
    that it was replaced.
    """

    def __init__(self, nodes: Mapping[str, str], on_found: Callable[[str], None]) -> None:
        """`nodes` maps names to conninfo.

        `on_found` is called with the node each time one is found.
        """
        self._nodes = dict(nodes)
        self._on_found = on_found
        self._missed = asyncio.Event()
        self._waiting: list[asyncio.Future[str]] = []
        self._probers: list[asyncio.Task[None]] = []
        self.node: str | None = None
        self.timeline = 0

    def start(self) -> None:
        """Start the probers; they sleep until the primary is missed."""
        self._probers = [
            asyncio.create_task(self._probe_node(name, conninfo)) for name, conninfo in self._nodes.items()
        ]

    async def stop(self) -> None:
        """End the probers, close their connections, and cancel all waiting calls."""
        for task in self._probers:
            task.cancel()
        await asyncio.gather(*self._probers, return_exceptions=True)
        for future in self._waiting:
            future.cancel()

    def restart_search(self) -> None:
        """Look again, though a node was found before."""
        self._missed.set()

    async def find(self) -> str:
        """Search again for the primary, and wait until there is one."""
        self.restart_search()
        future: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self._waiting.append(future)
        return await future

    async def _probe_node(self, node: str, conninfo: str) -> None:
        link: DeadlineConnection | None = None
        try:
            while True:
                await self._missed.wait()
                try:
                    link = link or await DeadlineConnection.open(node, conninfo, deadline_s=PROBE_DEADLINE_S)
                    self._record_probe_result(node, await read_write_timeline(link))
                except psycopg.Error, TimeoutError:
                    await close_if_open(link)
                    link = None
                await asyncio.sleep(PROBE_EVERY_S)
        finally:
            await close_if_open(link)

    def _record_probe_result(self, node: str, timeline: int) -> None:
        if timeline == 0 or timeline < self.timeline:
            return
        self.node, self.timeline = node, timeline
        self._missed.clear()
        waiting, self._waiting = self._waiting, []
        for future in waiting:
            if not future.done():
                future.set_result(node)
        self._on_found(node)


async def read_write_timeline(link: DeadlineConnection) -> int:
    """The timeline that a node writes; 0 when it does not take writes."""
    cursor = await link.execute(TIMELINE, deadline_s=PROBE_DEADLINE_S)
    row = await cursor.fetchone()
    return int(str(row[0])) if row else 0
