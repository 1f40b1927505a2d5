"""A relay between the proxy and a server that loses a request or an answer, and then hangs up."""

import select
import socket
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from bench.harness.postgres_servers import HOST
from tests.wait import WAIT_S

READY = b"Z\0\0\0\x05"
CANCEL = (16).to_bytes(4) + (80877102).to_bytes(4)


def nothing(_answer: bytes) -> bytes:
    return b""


def all_but_ready(answer: bytes) -> bytes:
    return answer[: -len(READY) - 1]


@dataclass
class Loss:
    """What happens to the next request that contains `marker`."""

    marker: bytes
    when: Literal["unsent", "running", "answered"]
    """How far the request gets before the proxy loses its connection."""
    then: Callable[[], object] = lambda: None
    """Runs at that point. The proxy has not noticed anything yet."""
    passes: Callable[[bytes], bytes] = nothing
    """The part of the answer that still reaches the proxy."""
    lingers: bool = False
    """The server does not notice that the connection is gone."""
    repeats: bool = False
    times: int = 0
    request: bytes = b""
    far: socket.socket | None = None

    def deliver_late(self) -> None:
        """Send the lost request after all, and wait until the server has answered or hung up."""
        assert self.far is not None
        with suppress(ConnectionError):
            self.far.sendall(self.request)
            _answer(self.far, self.request)


class Link:
    """Forwards connections to a server. The planned `losses` happen one after the other."""

    def __init__(self, port: int) -> None:
        self._listener = socket.create_server((HOST, 0))
        self.port: int = self._listener.getsockname()[1]
        self.losses: list[Loss] = []
        self.sent = bytearray()
        """All that it has forwarded to the server."""
        self.round_trips = 0
        self.cancels = 0
        """The cancel requests that the server has dealt with."""
        self._server_port = port
        self._lock = threading.Lock()
        self._pumps: list[tuple[socket.socket, threading.Thread]] = []
        self._lingering: list[socket.socket] = []
        self._lingers = False
        self._accepting = threading.Thread(target=self._accept, daemon=True)
        self._accepting.start()

    def lose(self, loss: Loss) -> Loss:
        self.losses.append(loss)
        return loss

    def cut(self, *, lingers: bool = False) -> None:
        """End every connection, and wait until the proxy has noticed."""
        self._lingers = lingers
        pumps = list(self._pumps)
        # The oldest is last. It has the transaction, whose replay should not meet a second cut.
        for near, _ in reversed(pumps):
            with suppress(OSError):
                near.shutdown(socket.SHUT_WR)
        for _, pump in pumps:
            pump.join(WAIT_S)
            assert not pump.is_alive(), "the proxy keeps a connection that has ended"
        self._lingers = False

    def close(self) -> None:
        """Call it after the proxy has stopped."""
        with self._listener:
            self._listener.shutdown(socket.SHUT_RDWR)
            self._accepting.join(WAIT_S)
        self.cut()
        for far in self._lingering:
            far.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                pump = threading.Thread(target=self._serve, args=(near,), daemon=True)
                with self._lock:
                    pump.start()
                    self._pumps.append((near, pump))

    def _serve(self, near: socket.socket) -> None:
        # A connection ends with an error when one side is killed.
        with suppress(OSError), near, socket.create_connection((HOST, self._server_port)) as far:
            with self._lock:
                for end in (near, far):
                    end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            try:
                self._pump(near, far)
            finally:
                if self._lingers:
                    self._lingering.append(far.dup())

    def _pump(self, near: socket.socket, far: socket.socket) -> None:
        last, is_cancel = far, False
        while True:
            source = select.select([near, far], [], [])[0][0]
            if not (data := source.recv(1 << 20)):
                self.cancels += is_cancel
                return
            if source is near and (loss := self._due(data)):
                self._suffer(loss, near, far)
                return
            if source is near:
                self.sent += data
                self.round_trips += last is far
                is_cancel = data.startswith(CANCEL)
            last = source
            (near if source is far else far).sendall(data)

    def _due(self, request: bytes) -> Loss | None:
        with self._lock:
            loss = next((one for one in self.losses if one.repeats or not one.times), None)
            if loss is None or loss.marker not in request:
                return None
            loss.times, loss.request = loss.times + 1, request
            return loss

    def _suffer(self, loss: Loss, near: socket.socket, far: socket.socket) -> None:
        # A long request can come in several packets.
        while loss.when != "unsent" and not _count_ends(loss.request) and (more := near.recv(1 << 20)):
            loss.request += more
        if loss.lingers:
            loss.far = far.dup()
            self._lingering.append(loss.far)
        if loss.when != "unsent":
            far.sendall(loss.request)
        if loss.when == "answered":
            near.sendall(loss.passes(_answer(far, loss.request)))
        loss.then()


def _answer(far: socket.socket, request: bytes) -> bytes:
    """Read until each query and Sync has its `ReadyForQuery`, or the server hangs up."""
    answer, owed = b"", _count_ends(request)
    while (answer[-6:-1] != READY or answer.count(READY) < owed) and (more := far.recv(1 << 20)):
        answer += more
    return answer


def _count_ends(request: bytes) -> int:
    """Count the complete queries and Syncs."""
    count = at = 0
    while at + 5 <= len(request):
        tag, at = request[at], at + 1 + int.from_bytes(request[at + 1 : at + 5])
        count += tag in b"QS" and at <= len(request)
    return count
