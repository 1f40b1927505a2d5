"""The heartbeat port of one simulated agent: what it hears, and which promises it asks for."""

from collections.abc import Awaitable, Callable
from dataclasses import replace

from flightmode.heartbeat.datagram import ReplayGuard
from flightmode.heartbeat.last_heard import HeartbeatChannel, HeartbeatSerial, HeartbeatTracker
from flightmode.heartbeat.port import PeerLeases
from flightmode.model.cluster.heartbeat import ReceivedHeartbeats, RoundTrip
from simulator.host import Host

BEAT_S = 0.25
"""Rarer than the real ones, for speed."""


class SimHeartbeatService:
    """Implements `flightmode.heartbeat.port.HeartbeatService`, for one agent."""

    def __init__(
        self,
        host: Host,
        peers: tuple[str, ...],
        gate: Callable[[], Awaitable[None]],
        round_trip_s: Callable[[], float],
    ) -> None:
        self._round_trip_s = round_trip_s
        self._host = host
        self._gate = gate
        self._ears = HeartbeatTracker(peers)
        self.gate = ReplayGuard(peers)
        self.open: set[int] = set()
        """Questions for a promise that are not answered."""
        self.targets = peers
        self.leases: PeerLeases | None = None

    def received_heartbeats(self) -> ReceivedHeartbeats:
        heard, ms = (
            self._ears.snapshot(self._host.clock.now_s()),
            round(1e3 * self._round_trip_s()),
        )
        if not ms:
            return heard
        return replace(heard, round_trips=tuple(RoundTrip(to, ms) for to in self.targets))

    def hear(self, node: str, channel: HeartbeatChannel, serial: HeartbeatSerial | None = None) -> None:
        self._ears.record_heartbeat(node, channel, self._host.clock.now_s(), serial)

    @property
    def now_s(self) -> float:
        return self._host.clock.now_s()

    async def run(self, leases: PeerLeases) -> None:
        self.leases = leases
        while True:
            await self._gate()
            self._ears.mark_loop_alive(self._host.clock.now_s())
            await self._host.loop.sleep(BEAT_S)
