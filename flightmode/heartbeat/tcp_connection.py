"""A connection that carries heartbeats to a neighbour."""

import asyncio
import socket
import struct
from collections import deque
from typing import Final

STUCK_S: Final = 1.0
HANDSHAKES: Final = 10
"""A round trip counts as longer only if this many handshakes in a row were slower."""
_MIN_RTT: Final = struct.Struct("=148xI")
"""`tcpi_min_rtt` of `struct tcp_info` (linux/tcp.h), in microseconds."""
_NOT_MEASURED: Final = 0xFFFFFFFF


class HeartbeatConnection(asyncio.Protocol):
    """A connection to a neighbour, which lasts until it breaks or stalls."""

    def __init__(self) -> None:
        self.lost = asyncio.Event()
        self.handshakes_ms = deque[int](maxlen=HANDSHAKES)
        """The round trips of later connections to the same neighbour."""
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        assert isinstance(transport, asyncio.Transport)
        self._transport = transport
        # What can't be delivered within a second is not worth delivering (tcp(7)).
        link: socket.socket = transport.get_extra_info("socket")
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(STUCK_S * 1000))

    def connection_lost(self, exc: Exception | None) -> None:
        self.lost.set()

    def send_heartbeat(self, beat: bytes) -> None:
        """Send without waiting.  The kernel drops a stalled connection."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(beat)

    def round_trip_ms(self) -> int | None:
        """The shortest recent round trip, if the kernel tells.

        A busy machine or a lost packet does not change the shortest one.  The kernel's figure does
        not grow, because Linux takes a slow answer to a lone small packet for a delayed ACK.  So
        only new handshakes show that the link has become slower.
        """
        if len(self.handshakes_ms) == HANDSHAKES:
            return min(self.handshakes_ms)
        if self._transport is None:
            return None
        link: socket.socket = self._transport.get_extra_info("socket")
        try:
            info = link.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _MIN_RTT.size)
            (shortest_us,) = _MIN_RTT.unpack(info)
        except OSError, struct.error:
            return None
        return None if shortest_us == _NOT_MEASURED else round(int(shortest_us) / 1e3)

    def abort(self) -> None:
        """Abort the connection.  A clean close would wait for undeliverable data."""
        if self._transport is not None:
            self._transport.abort()
