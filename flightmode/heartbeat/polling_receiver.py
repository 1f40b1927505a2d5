"""Receives heartbeats by polling the sockets ten times a second.

Otherwise an idle node would wake forty times a second, and waking costs far more than reading.
Polling doesn't delay detection.  The kernel timestamps each datagram, and data on a connection
counts as having arrived at the previous poll.
"""

import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import Final

from flightmode.heartbeat.datagram import MAX_BYTES

_AT_ONCE: Final = 1000
"""The most datagrams per poll.  The rest of a flood waits for the next."""
_SILENT_S: Final = 5.0
_CONNECTIONS: Final = 32
_STAMPED: Final = 35
"""SO_TIMESTAMPNS and SCM_TIMESTAMPNS (socket(7)), which Python has no name for."""
_TIMESPEC: Final = struct.Struct("@ll")

Take = Callable[[bytes, float], bool]
"""Takes one message and its arrival time, and returns whether it was genuine."""


class HeartbeatSockets:
    """A node's heartbeat port, for UDP and TCP."""

    def __init__(self, address: tuple[str, int], datagram: Take, line: Take, now_s: Callable[[], float]) -> None:
        """Bind the port.  Raises OSError if it is taken, or the address is not this machine's."""
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self._datagram, self._line, self._now_s = datagram, line, now_s
        self._emptied_s = now_s()
        self._callers: list[_IncomingConnection] = []
        self.udp = socket.socket(family, socket.SOCK_DGRAM)
        try:
            self.udp.setblocking(False)
            self.udp.setsockopt(socket.SOL_SOCKET, _STAMPED, 1)
            self.udp.bind(address)
            self._tcp = socket.create_server(address, family=family)
        except OSError:
            self.udp.close()
            raise
        self._tcp.setblocking(False)

    def drain(self) -> None:
        """Process everything that has arrived.  Never blocks."""
        began_s = self._now_s()
        for datagram, age_s in self._receive_datagrams():
            self._datagram(datagram, began_s - age_s)
        self._accept_connections(began_s)
        for caller in list(self._callers):
            if not self._read_connection(caller, began_s):
                caller.link.close()
                self._callers.remove(caller)
        self._emptied_s = began_s

    def send(self, datagram: bytes, address: tuple[str, int]) -> None:
        """Send a datagram, and ignore errors.

        Only a neighbour's silence shows that it is unreachable.
        """
        try:
            self.udp.sendto(datagram, address)
        except OSError:
            return

    def close(self) -> None:
        """Close all sockets, which frees the port at once."""
        for each in (self.udp, self._tcp, *(caller.link for caller in self._callers)):
            each.close()
        self._callers.clear()

    def _receive_datagrams(self) -> Iterator[tuple[bytes, float]]:
        """Yield each waiting datagram with its age."""
        for _ in range(_AT_ONCE):
            try:
                data, notes, _, _ = self.udp.recvmsg(MAX_BYTES + 1, socket.CMSG_SPACE(16))
            except BlockingIOError:
                return
            except OSError:
                # An ICMP error that a neighbour's host returned for one of our datagrams.
                continue
            yield data, self._datagram_age_s(notes)

    def _datagram_age_s(self, notes: list[tuple[int, int, bytes]]) -> float:
        """Return a datagram's age, capped at the time since the last poll:
        the wall clock may jump."""
        for _, kind, stamp in notes:
            if kind == _STAMPED and len(stamp) == _TIMESPEC.size:
                seconds, nanoseconds = _TIMESPEC.unpack(stamp)
                age_s: float = time.time() - seconds - nanoseconds / 1e9
                return min(max(age_s, 0.0), max(self._now_s() - self._emptied_s, 0.0))
        return 0.0

    def _accept_connections(self, now_s: float) -> None:
        for _ in range(_CONNECTIONS):
            try:
                link, _ = self._tcp.accept()
            except OSError:
                return
            if len(self._callers) < _CONNECTIONS:
                link.setblocking(False)
                self._callers.append(_IncomingConnection(link, now_s))
            else:
                link.close()

    def _read_connection(self, caller: _IncomingConnection, now_s: float) -> bool:
        """Read from one connection.

        Returns False if it is closed, long silent or sends unsigned data.
        """
        try:
            data = caller.link.recv(8 * MAX_BYTES)
        except BlockingIOError:
            return now_s - caller.heard_s < _SILENT_S
        except OSError:
            return False
        caller.heard_s = now_s
        lines = list(caller.split_heartbeats(data))
        genuine = all(self._line(each, self._emptied_s) for each in lines)
        return bool(data) and genuine and len(caller.rest) <= MAX_BYTES


class _IncomingConnection:
    """One incoming connection, from a neighbour or from anybody."""

    def __init__(self, link: socket.socket, heard_s: float) -> None:
        self.link, self.heard_s, self.rest = link, heard_s, b""

    def split_heartbeats(self, data: bytes) -> Iterator[bytes]:
        """Yield the complete heartbeats.  Each has two lines: the object and its signature."""
        self.rest += data
        while self.rest.count(b"\n") >= 2:
            end = self.rest.index(b"\n", self.rest.index(b"\n") + 1)
            yield self.rest[:end]
            self.rest = self.rest[end + 1 :]
