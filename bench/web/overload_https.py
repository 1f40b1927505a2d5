"""The HTTPS client of `overload.py`.  Each request has its own connection, which resumes a TLS session.

A crowd opens hundreds of connections in a second.  With aiohttp or asyncio's streams, that would take a processor.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Final, Self

from chaos.entries import DOMAIN

_READ_BYTES: Final = 65536


class BrokenResponse(OSError):
    """The connection has ended before the response."""


@dataclass(frozen=True, slots=True)
class Response:
    status: str
    body: bytes


@dataclass(frozen=True, slots=True)
class HttpsClient:
    entry: tuple[str, int]
    _trust: ssl.SSLContext
    _session: ssl.SSLSession | None

    @classmethod
    def connect(cls, entry: tuple[str, int], trust: ssl.SSLContext) -> Self:
        """Make the one full handshake.  This blocks."""
        # TLS 1.3 exchanges keys even when it resumes.
        trust.maximum_version = ssl.TLSVersion.TLSv1_2
        with trust.wrap_socket(socket.create_connection(entry, timeout=30), server_hostname=DOMAIN) as connection:
            return cls(entry, trust, connection.session)

    async def ask(self, source: str, method: str, path: str, header: str, body: str = "") -> Response:
        """Send a request from the address `source`.  A cancellation hangs up.  Raises OSError."""
        length = f"Content-Length: {len(body)}\r\n" if body else ""
        request = f"{method} {path} HTTP/1.1\r\nHost: {DOMAIN}\r\nConnection: close\r\n{header}\r\n{length}\r\n{body}"
        with socket.socket() as plain:
            plain.setblocking(False)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            plain.bind((source, 0))
            await asyncio.get_running_loop().sock_connect(plain, self.entry)
            connection = self._trust.wrap_socket(
                plain, server_hostname=DOMAIN, session=self._session, do_handshake_on_connect=False
            )
        with connection:
            await _complete(connection, connection.do_handshake)
            # A request is far smaller than the socket's buffer.
            connection.sendall(request.encode())
            received = b""
            while part := await _complete(connection, partial(connection.recv, _READ_BYTES)):
                received += part
        return parse_response(received)


async def _complete[T](connection: ssl.SSLSocket, step: Callable[[], T]) -> T:
    """Repeat a step until the peer has sent enough for it."""
    loop = asyncio.get_running_loop()
    while True:
        try:
            return step()
        except ssl.SSLWantReadError:
            is_readable = asyncio.Event()
        loop.add_reader(connection.fileno(), is_readable.set)
        try:
            await is_readable.wait()
        finally:
            loop.remove_reader(connection.fileno())


def parse_response(received: bytes) -> Response:
    """Parse all that a connection has delivered.  Raises BrokenResponse."""
    head, separator, body = received.partition(b"\r\n\r\n")
    if not separator:
        raise BrokenResponse
    status_line, *lines = head.decode().lower().split("\r\n")
    headers = dict(line.split(": ", 1) for line in lines)
    if headers.get("transfer-encoding") == "chunked":
        body = _join_chunks(body)
    elif len(body) < int(headers.get("content-length", 0)):
        raise BrokenResponse
    return Response(status_line.split()[1], body)


def _join_chunks(chunks: bytes) -> bytes:
    body = b""
    while True:
        size_line, separator, rest = chunks.partition(b"\r\n")
        if not separator:
            raise BrokenResponse
        size = int(size_line, 16)
        if size == 0:
            return body
        body += rest[:size]
        chunks = rest[size + 2 :]
