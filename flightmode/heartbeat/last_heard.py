"""Records when each node was last heard, and whether we were listening.  No socket, no clock."""

from collections.abc import Iterable
from enum import Enum
from typing import Final

from flightmode.model.heartbeat import HeartbeatTimes, ReceivedHeartbeats

GAP_S: Final = 0.5
"""If the loop stalls for longer than this, the node counts as not having listened meanwhile."""


class HeartbeatChannel(Enum):
    """The process and the transport that a heartbeat came from."""

    AGENT_UDP = "agent udp"
    AGENT_TCP = "agent tcp"
    FENCE = "fence udp"


class HeartbeatTracker:
    """The heartbeats that one agent process has heard."""

    def __init__(self, nodes: Iterable[str]) -> None:
        """Only heartbeats from `nodes` count."""
        self._heard = {node: HeartbeatTimes(node) for node in nodes}
        self._since_s: float | None = None
        self._attentive_since_s = 0.0
        self._tick_s = 0.0

    def mark_loop_alive(self, now_s: float) -> None:
        """Note that the receiving loop is running.  It calls this several times per `GAP_S`."""
        if self._since_s is None:
            self._since_s = self._attentive_since_s = now_s
        elif now_s - self._tick_s > GAP_S:
            self._attentive_since_s = now_s
        self._tick_s = now_s

    def mark_stopped(self) -> None:
        """Note that the node no longer listens."""
        self._since_s = None

    def record_heartbeat(self, node: str, channel: HeartbeatChannel, now_s: float) -> None:
        """Record an authenticated heartbeat."""
        heard = self._heard.get(node)
        if heard is not None:
            udp_s, tcp_s, fence_s = heard.agent_udp_s, heard.agent_tcp_s, heard.fence_s
            match channel:
                case HeartbeatChannel.AGENT_UDP:
                    udp_s = now_s
                case HeartbeatChannel.AGENT_TCP:
                    tcp_s = now_s
                case HeartbeatChannel.FENCE:
                    fence_s = now_s
            self._heard[node] = HeartbeatTimes(node, udp_s, tcp_s, fence_s)

    def snapshot(self, now_s: float, deaf: str | None = None) -> ReceivedHeartbeats:
        attentive_since_s = self._attentive_since_s
        if self._since_s is not None and now_s - self._tick_s > GAP_S:
            # The tick that would notice the gap is itself late.
            attentive_since_s = now_s
        return ReceivedHeartbeats(self._since_s, attentive_since_s, tuple(self._heard.values()), deaf)
