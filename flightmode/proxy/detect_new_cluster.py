"""Detects that the cluster was recreated from a backup while the proxy kept running.

The new store's revisions start at one again.  A client that remembers the old store rejects all its
answers as stale, and would never learn the new primary.  So while the store doesn't answer, the
proxy also asks it through a new client.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from flightmode.decide.client_routing import obstacle_to_writes
from flightmode.model.cluster.policy import Policy
from flightmode.proxy.topology import ProxyOutlook
from flightmode.store.port import Store
from flightmode.store.read_freshness_tracker import StoreViewTracker

AFTER_S: Final = 10.0
"""How long the store must be silent before the proxy tries a new client."""


@dataclass
class NewClusterProbe:
    """A client of the store without any memory of earlier revisions."""

    store: Store
    tracker: StoreViewTracker

    async def has_live_cluster(self, policy: Policy, now_s: Callable[[], float]) -> bool:
        """Whether the store has a live cluster with a primary that accepts writes.

        Every node writes each second, so a live cluster's revision has grown since the last call.
        A store error is never raised.
        """
        before = self.tracker.revision
        view = await self.tracker.read()
        has_moved = 0 < before < self.tracker.revision
        return has_moved and obstacle_to_writes(ProxyOutlook(now_s(), policy, view)) is None
