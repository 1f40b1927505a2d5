"""Records when each node was last heard, when it stood still, and whether we were listening.  No socket, no clock."""

from collections.abc import Iterable
from enum import Enum
from math import ceil
from typing import Final

from flightmode.model.cluster.heartbeat import HeartbeatTimes, HostStall, ReceivedHeartbeats

GAP_S: Final = 0.5
"""If the loop stalls for longer than this, the node counts as not having listened meanwhile."""
_SHORTEST_STALL_S: Final = 1.0
_LONGEST_STALL_S: Final = 60.0
"""No `ttl_s` is longer."""
_NEXT_SEQUENCES: Final = 4
"""A process that runs uses ten sequence numbers a second.  A step of this size allows for a lost datagram."""

HeartbeatSerial = tuple[float, int]
"""When the sending process started, and the heartbeat's sequence number."""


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
        self._serials: dict[tuple[str, HeartbeatChannel], HeartbeatSerial] = {}
        self._stalls: tuple[HostStall, ...] = ()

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

    def record_heartbeat(
        self, node: str, channel: HeartbeatChannel, now_s: float, serial: HeartbeatSerial | None = None
    ) -> None:
        """Record an authenticated heartbeat."""
        heard = self._heard.get(node)
        if heard is not None:
            # After a cut, TCP delivers the old heartbeats without a gap in their numbers.
            if serial is not None and channel is not HeartbeatChannel.AGENT_TCP:
                self._detect_stall(heard, channel, now_s, serial)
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
        heard = tuple(self._heard.values())
        return ReceivedHeartbeats(self._since_s, self._listens_since_s(now_s), heard, deaf, stalls=self._stalls)

    def _listens_since_s(self, now_s: float) -> float:
        # The tick that would notice a gap may itself be late.
        is_late = self._since_s is not None and now_s - self._tick_s > GAP_S
        return now_s if is_late else self._attentive_since_s

    def _detect_stall(
        self, heard: HeartbeatTimes, channel: HeartbeatChannel, now_s: float, serial: HeartbeatSerial
    ) -> None:
        """Record a stall if this datagram ends a silence in which its sender lived, but sent nothing.

        After a restart the process is another one.  After a cut, sequence numbers are missing.
        """
        before = self._serials.get((heard.node, channel))
        self._serials[heard.node, channel] = serial
        if before is None or before[0] != serial[0] or serial[1] - before[1] > _NEXT_SEQUENCES:
            return
        lasted_s = round(now_s - max(heard.agent_udp_s or 0.0, heard.fence_s or 0.0, self._listens_since_s(now_s)), 1)
        if _SHORTEST_STALL_S <= lasted_s <= _LONGEST_STALL_S:
            # The list must stay short. But a stall beyond the ttl doesn't count, so it can't replace all shorter ones.
            kept_s = (ceil(2 * lasted_s) - 1) / 2
            others = (each for each in self._stalls if not kept_s < each.lasted_s <= lasted_s)
            self._stalls = (*others, HostStall(heard.node, now_s, lasted_s))
