"""A connection that carries heartbeats to a neighbour."""

import asyncio
import socket
from typing import Final

STUCK_S: Final = 1.0


class Speaking(asyncio.Protocol):
    """To a neighbour, until it breaks or stands still."""

    def __init__(self) -> None:
        self.lost = asyncio.Event()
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

    def say(self, beat: bytes) -> None:
        """Without waiting: a connection that stands still is given up by the kernel."""
        if self._transport is not None and not self._transport.is_closing():
            self._transport.write(beat)

    def drop(self) -> None:
        """Not politely: that would wait for what can't be delivered."""
        if self._transport is not None:
            self._transport.abort()
