"""The setup that `test_cluster_watch.py` shares with other tests."""

import asyncio

from flightmode.proxy.topology import TopologyUpdate
from tests.wait import WAIT_S

CLUSTER = "main"


class Listener:
    """A fake data path that records each topology that it receives."""

    def __init__(self) -> None:
        self.news: list[TopologyUpdate] = []
        self._told = asyncio.Event()

    def __call__(self, news: TopologyUpdate) -> None:
        self.news.append(news)
        self._told.set()

    async def hears_of(self, *standbys: str) -> None:
        async with asyncio.timeout(WAIT_S):
            while not self.news or [each.node for each in self.news[-1].standbys] != [*standbys]:
                self._told.clear()
                await self._told.wait()

    async def hears(self, count: int) -> None:
        """Wait until `count` more topologies have arrived."""
        count += len(self.news)
        while len(self.news) < count:
            self._told.clear()
            await self._told.wait()
