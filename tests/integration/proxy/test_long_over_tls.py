"""A message that exceeds the socket's buffer arrives completely over TLS.

The TLS library buffers bytes that the socket has no room for, and sends them only when it is
flushed. Without that flush, an answer of 60 kB over a network leaves a client waiting for ever.
"""

import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import pytest

from bench.harness.postgres_servers import HOST, Server
from bench.pooling.proxy_peers import Flightmode, Front
from tests.integration.proxy.frames import SSL_REQUEST, Wire, client, query, startup
from tests.integration.proxy.stage import certificate
from tests.integration.server_dirs import room

pytestmark = pytest.mark.integration

LONG = [60_000, 80_000, 100_000, 120_000, 300_000, 3_000_000]


def narrow() -> socket.socket:
    """Return a socket that, as over a network, takes less than the TLS library buffers."""
    made = socket.socket()
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    return made


class Road:
    """A TCP relay to a server, with small buffers. It forwards only while `open` is set."""

    def __init__(self, port: int) -> None:
        self.open = threading.Event()
        self.open.set()
        self._server = port
        self._door = narrow()
        self._door.bind((HOST, 0))
        self._door.listen()
        self.port = int(self._door.getsockname()[1])
        self._ends: list[socket.socket] = []
        threading.Thread(target=self._accept, daemon=True).start()

    def close(self) -> None:
        for each in (self._door, *self._ends):
            with each, suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._door.accept()
                far = socket.create_connection((HOST, self._server))
                self._ends += [near, far]
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=self._carry, args=ends, daemon=True).start()

    def _carry(self, one: socket.socket, other: socket.socket) -> None:
        with suppress(OSError):
            while data := one.recv(65536):
                self.open.wait()
                other.sendall(data)
            other.shutdown(socket.SHUT_WR)


@contextmanager
def encrypted() -> Iterator[tuple[Flightmode, Road]]:
    """Start a proxy that uses TLS both with its clients and with its server."""
    with room("fm-tls-") as base, ExitStack() as stack:
        shown = certificate(base)
        settings = f"ssl = on\nssl_cert_file = '{shown['cert']}'\nssl_key_file = '{shown['key']}'\n"
        server = Server(base, "ams", settings=settings)
        stack.callback(server.kill)
        server.create()
        server.start()
        road = Road(server.port)
        stack.callback(road.close)
        front = Front(base, {"ams": road.port}, "ams", secrets={"postgres": ""})
        proxy = Flightmode(front, client_tls=shown, server_tls={"mode": "require"})
        stack.callback(proxy.stop)
        proxy.start()
        yield proxy, road


@pytest.fixture(scope="module")
def both() -> Iterator[tuple[Flightmode, Road]]:
    with encrypted() as made:
        yield made


@pytest.mark.slow
@pytest.mark.parametrize("length", LONG)
def test_an_answer_that_is_read_late_is_read_whole(both: tuple[Flightmode, Road], length: int):
    proxy, _ = both
    with narrow() as raw, client(proxy.port) as other:
        raw.connect((HOST, proxy.port))
        raw.sendall(SSL_REQUEST)
        assert raw.recv(1) == b"S"
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        with context.wrap_socket(raw) as secured:
            wire = Wire(secured)
            wire.send(startup())
            wire.until_ready()
            wire.send(query(f"SELECT repeat('x', {length})"))
            other.ask(query("SELECT pg_sleep(0.2)"))
            _, (_, row), _, (last, _) = wire.until_ready()
            assert (len(row), last) == (length + 6, "Z")


@pytest.mark.parametrize("length", LONG)
def test_a_statement_that_arrives_late_arrives_whole(both: tuple[Flightmode, Road], length: int):
    proxy, road = both
    with client(proxy.port) as wire:
        wire.ask(query("SELECT 1"))
        road.open.clear()
        try:
            sent = threading.Thread(target=wire.send, args=(query(f"SELECT length('{'x' * length}')"),))
            sent.start()
            sent.join(0.5)
        finally:
            road.open.set()
        sent.join()
        _, (_, row), *_ = wire.until_ready()
        assert row.endswith(str(length).encode())
