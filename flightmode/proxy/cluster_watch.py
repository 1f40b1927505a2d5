"""Watches the store, and passes each change of the cluster's state to the data path.

As in the agent, a watch only wakes the loop, and a linearizable read gives the state.  While the
store doesn't answer, the data path keeps the last topology.  It notices a dead server on that
server's own socket.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field, replace

import structlog

from flightmode.errors import StoreError
from flightmode.model.policy import Policy
from flightmode.model.view import StoreView
from flightmode.proxy.new_cluster import AFTER_S, Newcomer
from flightmode.proxy.topology import News, Outlook, catch_up, news_of
from flightmode.store import keys
from flightmode.store.port import Store
from flightmode.store.tracker import Tracker

_log = structlog.get_logger("proxy.watching")

LOOK_EVERY_S = 1.0
"""The read interval without a wake-up.  Only the passing of time reveals a silent leader."""
_LATE_S = 0.25
"""A watch sees each renewal.
If one is this late, the watch has lost its node or the leader is gone."""
_HASTE_S = 15.0
"""How long the watcher then polls quickly for a new leader."""
_HASTY_S = 0.1
"""The quick polling interval.
A watch that hangs on a lost host would not report the new leader."""
_RELISTEN_S = 0.2


@dataclass
class Watcher:
    """Reads the store after each change, and passes the topology to the data path.

    `connect` makes a new client of the store, without any state.
    `now_s` returns CLOCK_BOOTTIME in seconds.
    """

    connect: Callable[[], Store]
    cluster: str
    policy: Policy
    now_s: Callable[[], float]
    tell: Callable[[News], None]
    news: News | None = None
    """The topology that was passed on last."""
    store: Store = field(init=False)
    _caught_up_s: dict[str, float] = field(default_factory=dict)
    _woken: asyncio.Event = field(default_factory=asyncio.Event)
    _heard_s: float = field(init=False)
    """When the watch last delivered an event."""
    _answered_s: float = field(init=False)
    """When the store last answered a read."""
    _renewed: tuple[Callable[[], Store], Policy] | None = None
    _newcomer: Newcomer | None = None
    _life: int = 0
    """See `News`."""

    def __post_init__(self) -> None:
        self._heard_s = self._answered_s = self.now_s()
        self.store = self.connect()
        self._tracker = self._tracker_of(self.store)

    def _tracker_of(self, store: Store) -> Tracker:
        return Tracker(store, self.cluster, self.now_s, self.policy.renew_every_s)

    async def run(self) -> None:
        """Watch the store until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._listen())
            while True:
                self._woken.clear()
                await self._renew()
                await self.look()
                try:
                    async with asyncio.timeout(self._until_look_s()):
                        await self._woken.wait()
                except TimeoutError:
                    continue

    async def close(self) -> None:
        """Close the clients of the store.  May be repeated."""
        await self._forget_newcomer()
        await self.store.close()

    def _until_look_s(self) -> float:
        late_s = self.now_s() - self._heard_s - self.policy.renew_every_s - _LATE_S
        if late_s < 0:
            return min(LOOK_EVERY_S, -late_s)
        return _HASTY_S if late_s < _HASTE_S else LOOK_EVERY_S

    def wake(self) -> None:
        """Read the store again at once."""
        self._woken.set()

    def renew(self, connect: Callable[[], Store], policy: Policy) -> None:
        """Switch to a new client of the same cluster and to a new policy, and read at once.

        The old client is closed, but what was read through it is kept.
        """
        self._renewed = (connect, policy)
        self.wake()

    async def _renew(self) -> None:
        if self._renewed is None:
            return
        before = self.store
        (self.connect, self.policy), self._renewed = self._renewed, None
        self.store = self.connect()
        self._tracker.move_to(self.store)
        await self._forget_newcomer()
        await before.close()

    async def look(self) -> None:
        """Read the store once, and pass the topology on.  A store error is never raised."""
        reached = self._tracker.view.reachable
        view = await self._read()
        if view.reachable != reached:
            _log.info("the store answers" if view.reachable else "the store does not answer")
        outlook = Outlook(self.now_s(), self.policy, view)
        if view.reachable:
            self._caught_up_s = catch_up(self._caught_up_s, outlook)
        news = news_of(outlook, self._tracker.revision, self._caught_up_s)
        if news is not None:
            self._say(replace(news, life=self._life))

    async def _read(self) -> StoreView:
        view, is_outlived = await asyncio.gather(self._tracker.read(), self._finds_another())
        if view.reachable or view.refuses_since_s is not None:
            self._answered_s = self.now_s()
            await self._forget_newcomer()
        elif is_outlived:
            await self._begin_anew()
        return self._tracker.view

    async def _finds_another(self) -> bool:
        """After a long silence of the store,
        check whether a new client finds a live cluster there."""
        if self.now_s() - self._answered_s < AFTER_S:
            return False
        if self._newcomer is None:
            store = self.connect()
            self._newcomer = Newcomer(store, self._tracker_of(store))
        return await self._newcomer.finds_cluster(self.policy, self.now_s)

    async def _forget_newcomer(self) -> None:
        if self._newcomer is not None:
            await self._newcomer.store.close()
            self._newcomer = None

    async def _begin_anew(self) -> None:
        """Discard the old cluster's state, and continue with the new client."""
        newcomer, self._newcomer = self._newcomer, None
        assert newcomer is not None
        _log.warning("the cluster was recreated: discarding the state of the old cluster")
        before, self.store, self._tracker = self.store, newcomer.store, newcomer.tracker
        self._caught_up_s = {}
        self._life += 1
        await before.close()

    def _say(self, news: News) -> None:
        before, self.news = self.news, news
        self.tell(news)
        if before is None or (before.term, before.serving) != (news.term, news.serving):
            _log.info(
                "clients are held" if news.serving is None else "clients go to the primary",
                primary=news.serving,
                term=news.term,
                why=news.reason,
            )

    async def _listen(self) -> None:
        prefix = keys.prefix(self.cluster)
        while True:
            try:
                if self._tracker.revision:
                    async for _ in self.store.watch(prefix, self._tracker.revision + 1):
                        self._heard_s = self.now_s()
                        self._woken.set()
            except StoreError as failure:
                _log.info("watch ended", why=str(failure))
            await asyncio.sleep(_RELISTEN_S)
