"""Tracks primaries that still run while another node leads, and whether they could know that.

A takeover before the ttl is over (S3.1), or a forced one, finds the old primary running.  It must
stop by itself: by its deadline, or as soon as it can learn of the new leader.
"""

from collections.abc import Callable, Mapping

from flightmode.model.cluster.cluster_state import ClusterState, CommitMode
from simulator.history import History, RanBeside
from simulator.node import SimNode
from simulator.store import Etcd

_LOOK_S = 0.25


class Beside:
    """Looks at them for as long as there are any."""

    def __init__(
        self,
        nodes: Mapping[str, SimNode],
        etcd: Etcd,
        history: History,
        runs: Callable[[str], bool],
    ) -> None:
        """`runs`: whether that node's PostgreSQL is a primary that nobody is ending."""
        self._nodes = nodes
        self._etcd = etcd
        self._history = history
        self._runs = runs
        self._state: ClusterState | None = None
        self._took_over_s = 0.0
        self._bound = ""
        """Whose last permission had an end when it lost the lead."""
        self._hears_since_s: dict[str, float] = {}
        self._looking = False

    def leads(self, state: ClusterState | None, before: ClusterState | None) -> None:
        """etcd names another leader than before."""
        self._state, self._took_over_s = state, self._etcd.loop.time()
        bound = before is not None and before.mode is CommitMode.SYNC and before.pause is None
        self._bound = before.leader if before is not None and bound else ""
        self._hears_since_s.clear()
        self.look()

    def look(self) -> None:
        """Something may have begun to run."""
        if not self._looking:
            self._look()

    def _look(self) -> None:
        state, loop = self._state, self._etcd.loop
        self._looking = False
        if state is None:
            return
        for name, node in self._nodes.items():
            if name == state.leader or node.server is None or not self._runs(name):
                self._hears_since_s.pop(name, None)
                continue
            self._looking = True
            fact = RanBeside(
                loop.time(),
                name,
                state,
                for_s=loop.time() - self._took_over_s,
                heard_s=self._heard_s(node),
                bound=name == self._bound and node.fence_well,
            )
            self._history.add(fact)
        if self._looking:
            loop.after(_LOOK_S, self._look)

    def _heard_s(self, node: SimNode) -> float:
        now_s = self._etcd.loop.time()
        hears = node.agent_well and node.fence_well and self._etcd.answers(node.name)
        if not hears or not self._etcd.calm:
            self._hears_since_s.pop(node.name, None)
            return 0.0
        return now_s - self._hears_since_s.setdefault(node.name, now_s)
