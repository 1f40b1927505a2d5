"""What neighbours have sent: taken out ten times a second, and not when each word arrives.

An idle node would be woken forty times a second otherwise, and to wake costs it far more than to
read.  Nothing is noticed later for it: the kernel notes when a datagram came, and what came over
a connection counts as come when the mailbox was last empty.
"""

import socket
import struct
import time
from collections.abc import Callable, Iterator
from typing import Final

from flightmode.heartbeat.datagram import MAX_BYTES

_AT_ONCE: Final = 1000
"""Of a flood; the rest is for the next time."""
_SILENT_S: Final = 5.0
_CONNECTIONS: Final = 32
_STAMPED: Final = 35
"""SO_TIMESTAMPNS and SCM_TIMESTAMPNS (socket(7)), which Python has no name for."""
_TIMESPEC: Final = struct.Struct("@ll")

Take = Callable[[bytes, float], bool]
"""One word, and when it came; whether it was one of ours."""


class Mailbox:
    """The port of a node, for UDP and TCP."""

    def __init__(
        self, address: tuple[str, int], datagram: Take, line: Take, now_s: Callable[[], float]
    ) -> None:
        """Raises OSError: the port is taken, or the address is not this machine's."""
        family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self._datagram, self._line, self._now_s = datagram, line, now_s
        self._emptied_s = now_s()
        self._callers: list[_Caller] = []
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

    def empty(self) -> None:
        """Take in all that has come.  Never waits."""
        began_s = self._now_s()
        for datagram, age_s in self._datagrams():
            self._datagram(datagram, began_s - age_s)
        self._accept(began_s)
        for caller in list(self._callers):
            if not self._hear(caller, began_s):
                caller.link.close()
                self._callers.remove(caller)
        self._emptied_s = began_s

    def send(self, datagram: bytes, address: tuple[str, int]) -> None:
        """Or not: a neighbour that can't be reached is no news here, its silence is."""
        try:
            self.udp.sendto(datagram, address)
        except OSError:
            return

    def close(self) -> None:
        """The port is free at once."""
        for each in (self.udp, self._tcp, *(caller.link for caller in self._callers)):
            each.close()
        self._callers.clear()

    def _datagrams(self) -> Iterator[tuple[bytes, float]]:
        """Each with its age."""
        for _ in range(_AT_ONCE):
            try:
                data, notes, _, _ = self.udp.recvmsg(MAX_BYTES + 1, socket.CMSG_SPACE(16))
            except BlockingIOError:
                return
            except OSError:
                # What a neighbour's host has answered to a datagram of ours.
                continue
            yield data, self._age_s(notes)

    def _age_s(self, notes: list[tuple[int, int, bytes]]) -> float:
        """By the wall clock, which may jump in between: no more than since the last time."""
        for _, kind, stamp in notes:
            if kind == _STAMPED and len(stamp) == _TIMESPEC.size:
                seconds, nanoseconds = _TIMESPEC.unpack(stamp)
                age_s: float = time.time() - seconds - nanoseconds / 1e9
                return min(max(age_s, 0.0), max(self._now_s() - self._emptied_s, 0.0))
        return 0.0

    def _accept(self, now_s: float) -> None:
        for _ in range(_CONNECTIONS):
            try:
                link, _ = self._tcp.accept()
            except OSError:
                return
            if len(self._callers) < _CONNECTIONS:
                link.setblocking(False)
                self._callers.append(_Caller(link, now_s))
            else:
                link.close()

    def _hear(self, caller: "_Caller", now_s: float) -> bool:
        """False: it has left, says nothing for long, or something that is not signed."""
        try:
            data = caller.link.recv(8 * MAX_BYTES)
        except BlockingIOError:
            return now_s - caller.heard_s < _SILENT_S
        except OSError:
            return False
        caller.heard_s = now_s
        lines = list(caller.lines(data))
        genuine = all(self._line(each, self._emptied_s) for each in lines)
        return bool(data) and genuine and len(caller.rest) <= MAX_BYTES


class _Caller:
    """One connection, of a neighbour or of anybody."""

    def __init__(self, link: socket.socket, heard_s: float) -> None:
        self.link, self.heard_s, self.rest = link, heard_s, b""

    def lines(self, data: bytes) -> Iterator[bytes]:
        """The heartbeats that are complete now: an object and its tag, a line each."""
        self.rest += data
        while self.rest.count(b"\n") >= 2:
            end = self.rest.index(b"\n", self.rest.index(b"\n") + 1)
            yield self.rest[:end]
            self.rest = self.rest[end + 1 :]
