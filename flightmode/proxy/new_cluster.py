"""A proxy may outlive its cluster: all nodes are lost, and another cluster begins with a backup.

The new store counts from one again.  To whoever remembers the store of before, all that it says is
an answer from the past, so this proxy would never hear of the new primary.  While the store does
not answer, it is therefore also asked as by somebody who has just come.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from flightmode.decide.route import obstacle_to_writes
from flightmode.model.policy import Policy
from flightmode.proxy.topology import Outlook
from flightmode.store.port import Store
from flightmode.store.tracker import Tracker

AFTER_S: Final = 10.0
"""How long without an answer until a proxy asks itself whether its memory is the reason."""


@dataclass
class Newcomer:
    """Somebody who remembers nothing of the store."""

    store: Store
    tracker: Tracker

    async def finds_cluster(self, policy: Policy, now_s: Callable[[], float]) -> bool:
        """Whether there is one that lives, with a primary that takes writes.

        Every node writes each second, so the store of such a cluster has moved since the last time
        that this was asked.  Never raises for the store.
        """
        before = self.tracker.revision
        view = await self.tracker.read()
        has_moved = 0 < before < self.tracker.revision
        return has_moved and obstacle_to_writes(Outlook(now_s(), policy, view)) is None
