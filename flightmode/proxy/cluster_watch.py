"""Watches the store, and passes each change of the cluster's state to the data path.

As in the agent, a watch only wakes the loop, and a linearizable read gives the state.  While the
store doesn't answer, the data path keeps the last topology.  It notices a dead server on that
server's own socket.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field, replace

import structlog

from flightmode.errors import StoreError
from flightmode.model.cluster.member import MemberRecord
from flightmode.model.cluster.policy import Policy
from flightmode.model.cluster.view import StoreView
from flightmode.proxy.detect_new_cluster import AFTER_S, NewClusterProbe
from flightmode.proxy.topology import (
    ProxyOutlook,
    TopologyUpdate,
    build_topology_update,
    can_change_topology,
    update_caught_up_times,
)
from flightmode.store import codec, keys
from flightmode.store.port import Store, StoreChange
from flightmode.store.read_freshness_tracker import StoreViewTracker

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
class ClusterWatcher:
    """Reads the store after each change, and passes the topology to the data path.

    `connect` makes a new client of the store, without any state.
    `now_s` returns CLOCK_BOOTTIME in seconds.
    """

    connect: Callable[[], Store]
    cluster: str
    policy: Policy
    now_s: Callable[[], float]
    tell: Callable[[TopologyUpdate], None]
    news: TopologyUpdate | None = None
    """The topology that was passed on last."""
    store: Store = field(init=False)
    _caught_up_s: dict[str, float] = field(default_factory=dict)
    _woken: asyncio.Event = field(default_factory=asyncio.Event)
    _heard_s: float = field(init=False)
    """When the watch last delivered an event."""
    _answered_s: float = field(init=False)
    """When the store last answered a read."""
    _renewed: tuple[Callable[[], Store], Policy] | None = None
    _newcomer: NewClusterProbe | None = None
    _life: int = 0
    """See `TopologyUpdate`."""

    def __post_init__(self) -> None:
        self._heard_s = self._answered_s = self.now_s()
        self.store = self.connect()
        self._tracker = self._build_tracker(self.store)

    def _build_tracker(self, store: Store) -> StoreViewTracker:
        return StoreViewTracker(store, self.cluster, self.now_s, self.policy.renew_every_s)

    async def run(self) -> None:
        """Watch the store until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._watch_store_changes())
            while True:
                self._woken.clear()
                await self._reconnect_if_requested()
                await self.refresh_topology()
                try:
                    async with asyncio.timeout(self._next_poll_delay_s()):
                        await self._woken.wait()
                except TimeoutError:
                    continue

    async def close(self) -> None:
        """Close the clients of the store.  May be repeated."""
        await self._close_new_cluster_probe()
        await self.store.close()

    def _next_poll_delay_s(self) -> float:
        late_s = self.now_s() - self._heard_s - self.policy.renew_every_s - _LATE_S
        if late_s < 0:
            return min(LOOK_EVERY_S, -late_s)
        return _HASTY_S if late_s < _HASTE_S else LOOK_EVERY_S

    def wake(self) -> None:
        """Read the store again at once."""
        self._woken.set()

    def request_reconnect(self, connect: Callable[[], Store], policy: Policy) -> None:
        """Switch to a new client of the same cluster and to a new policy, and read at once.

        The old client is closed, but what was read through it is kept.
        """
        self._renewed = (connect, policy)
        self.wake()

    async def _reconnect_if_requested(self) -> None:
        if self._renewed is None:
            return
        before = self.store
        (self.connect, self.policy), self._renewed = self._renewed, None
        self.store = self.connect()
        self._tracker.switch_store(self.store)
        await self._close_new_cluster_probe()
        await before.close()

    async def refresh_topology(self) -> None:
        """Read the store once, and pass the topology on.  A store error is never raised."""
        reached = self._tracker.view.reachable
        view = await self._read_store()
        if view.reachable != reached:
            _log.info("the store answers" if view.reachable else "the store does not answer")
        outlook = ProxyOutlook(self.now_s(), self.policy, view)
        if view.reachable:
            self._caught_up_s = update_caught_up_times(self._caught_up_s, outlook)
        news = build_topology_update(outlook, self._tracker.revision, self._caught_up_s)
        if news is not None:
            self._publish_topology(replace(news, life=self._life))

    async def _read_store(self) -> StoreView:
        view, is_outlived = await asyncio.gather(self._tracker.read(), self._detect_new_cluster())
        if view.reachable or view.refuses_since_s is not None:
            self._answered_s = self.now_s()
            await self._close_new_cluster_probe()
        elif is_outlived:
            await self._switch_to_new_cluster()
        return self._tracker.view

    async def _detect_new_cluster(self) -> bool:
        """After a long silence of the store,
        check whether a new client finds a live cluster there."""
        if self.now_s() - self._answered_s < AFTER_S:
            return False
        if self._newcomer is None:
            store = self.connect()
            self._newcomer = NewClusterProbe(store, self._build_tracker(store))
        return await self._newcomer.has_live_cluster(self.policy, self.now_s)

    async def _close_new_cluster_probe(self) -> None:
        if self._newcomer is not None:
            await self._newcomer.store.close()
            self._newcomer = None

    async def _switch_to_new_cluster(self) -> None:
        """Discard the old cluster's state, and continue with the new client."""
        newcomer, self._newcomer = self._newcomer, None
        assert newcomer is not None
        _log.warning("the cluster was recreated: discarding the state of the old cluster")
        before, self.store, self._tracker = self.store, newcomer.store, newcomer.tracker
        self._caught_up_s = {}
        self._life += 1
        await before.close()

    def _publish_topology(self, news: TopologyUpdate) -> None:
        before, self.news = self.news, news
        self.tell(news)
        if before is None or (before.term, before.writable_node) != (news.term, news.writable_node):
            _log.info(
                "clients are held" if news.writable_node is None else "clients go to the primary",
                primary=news.writable_node,
                term=news.term,
                why=news.reason,
            )

    async def _watch_store_changes(self) -> None:
        prefix = keys.cluster_prefix(self.cluster)
        while True:
            try:
                if self._tracker.revision:
                    await self._wake_on_news(self.store.watch(prefix, self._tracker.revision + 1))
            except StoreError as failure:
                _log.info("watch ended", why=str(failure))
            await asyncio.sleep(_RELISTEN_S)

    async def _wake_on_news(self, watch: AsyncIterator[tuple[StoreChange, ...]]) -> None:
        """Wake the loop for each change, except a routine record that can't change the topology."""
        records: dict[str, MemberRecord | None] = {}
        async for changes in watch:
            self._heard_s = self.now_s()
            if not changes:
                # The watch has missed changes.
                records.clear()
                self._woken.set()
            for change in changes:
                before = records.get(change.key)
                records[change.key] = self._decode_member(change)
                if can_change_topology(before, records[change.key]):
                    self._woken.set()

    def _decode_member(self, change: StoreChange) -> MemberRecord | None:
        if change.value is None or keys.parse_member_node(self.cluster, change.key) is None:
            return None
        return codec.load_if_readable(MemberRecord, change.value)
