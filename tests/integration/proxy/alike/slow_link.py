"""The network between the proxy and its server, which cuts packets and delays their parts."""

import socket
import threading
import time
from contextlib import suppress
from itertools import pairwise
from random import Random

from tests.integration.proxy.frames import HOST, READY_IDLE

PAUSE_S = 0.0003
"""The delay between the parts of a packet.  It lets the receiver act on the first part alone."""


class SlowLink:
    """Forwards from `port` to a server."""

    def __init__(self, target: int) -> None:
        self.seed = 0
        """Chooses the cuts.  With 0, packets pass unchanged."""
        self.open: set[socket.socket] = set()
        """The connections that one of the two sides has not closed yet."""
        self.has_seen_library = False
        self._target = target
        self._listener = socket.create_server((HOST, 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        # `close` ends the loop with an error.
        with suppress(OSError), self._listener:
            while True:
                near, _ = self._listener.accept()
                self.open.add(near)
                threading.Thread(target=self._serve, args=(near,), daemon=True).start()

    def _serve(self, near: socket.socket) -> None:
        # If the server refuses, the proxy sees its connection close.
        with suppress(ConnectionRefusedError), near, socket.create_connection((HOST, self._target)) as far:
            answers = threading.Thread(target=self._pump, args=(far, near), daemon=True)
            answers.start()
            self._pump(near, far)
            answers.join()
        self.open.remove(near)

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        """Forward one direction until its source closes.  What a closed sink can't take is lost."""
        sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        dice = Random(self.seed)
        with suppress(ConnectionError):
            while data := source.recv(65536):
                if b"flightmode.session\0" in data:
                    self.has_seen_library = True
                with suppress(ConnectionError):
                    send_parts(sink, _cut(data, dice) if self.seed else [data])
        with suppress(OSError):
            sink.shutdown(socket.SHUT_WR)


def _cut(data: bytes, dice: Random) -> list[bytes]:
    """Cut anywhere, and often around a ReadyForQuery: that is where a server changes its client."""
    places = [dice.randrange(len(data))]
    if (ready := data.find(READY_IDLE[:-1])) >= 0:
        places += [ready, ready + len(READY_IDLE)]
    cuts = sorted(place for place in places if dice.random() < 0.4)
    return [data[begin:end] for begin, end in pairwise([0, *cuts, len(data)])]


def send_parts(sink: socket.socket, parts: list[bytes]) -> None:
    """Send each part as a packet of its own."""
    for number, part in enumerate(parts):
        if number:
            time.sleep(PAUSE_S)
        sink.sendall(part)
