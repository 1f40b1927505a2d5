"""Heartbeats from other nodes: signs of life that bypass etcd. Safety never relies on them.

All times are CLOCK_BOOTTIME of the receiving node.
"""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class HeartbeatTimes:
    """When each heartbeat of one database node last arrived; None: not since listening began."""

    node: str
    agent_udp_s: float | None = None
    agent_tcp_s: float | None = None
    fence_s: float | None = None
    """The fence sends only over UDP, because it must never block."""

    @property
    def times_if_all_known(self) -> tuple[float, float, float] | None:
        """The three times, or None if one heartbeat never arrived: its silence proves nothing."""
        agent_udp_s, agent_tcp_s, fence_s = self.agent_udp_s, self.agent_tcp_s, self.fence_s
        if agent_udp_s is None or agent_tcp_s is None or fence_s is None:
            return None
        return agent_udp_s, agent_tcp_s, fence_s


@dataclass(frozen=True, slots=True)
class RoundTrip:
    """The shortest recent round trip to another node."""

    to: str
    ms: int


@dataclass(frozen=True, slots=True)
class HostStall:
    """A time in which a database node's host stood still, and after which it continued."""

    node: str
    ended_s: float
    lasted_s: float


@dataclass(frozen=True, slots=True)
class ReceivedHeartbeats:
    """The heartbeats that a node has received, and since when it has been listening."""

    since_s: float | None = None
    """When this agent began to listen; None: it is not listening."""
    attentive_since_s: float = 0.0
    """The start of uninterrupted listening. A stalled node can't tell that others were silent."""
    heard: tuple[HeartbeatTimes, ...] = ()
    deaf: str | None = None
    """A message that says why the agent is not listening."""
    round_trips: tuple[RoundTrip, ...] = ()
    """As measured on the connections that carry this node's own heartbeats."""
    stalls: tuple[HostStall, ...] = ()
    """The stalls of other nodes that this agent has seen. Each replaces those that are as long, or a little shorter."""

    def times_for_node(self, node: str) -> HeartbeatTimes | None:
        return next((heard for heard in self.heard if heard.node == node), None)


NOT_LISTENING = ReceivedHeartbeats()
