"""A connection to a cache's server for the evictor, which runs without asyncio to stay small.

Source: Redis' protocol specification, RESP2.
"""

import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from io import BufferedReader
from typing import Any, Final

from flightmode.model.app.cache import PEER_NAME

_CONNECT_S: Final = 60.0


def encode_command(*words: str) -> bytes:
    """Return a command as the server expects it."""
    parts = (b"$%d\r\n%b\r\n" % (len(each), each) for each in map(str.encode, words))
    return b"*%d\r\n%b" % (len(words), b"".join(parts))


@dataclass(frozen=True, slots=True)
class BlockingCacheConnection:
    """A connection that stays open."""

    link: socket.socket
    replies: BufferedReader

    def send_command(self, *words: str) -> Any:
        """Send one command, and wait for as long as it takes.

        Returns a text, None, or a list of replies.  Raises OSError.
        """
        self.link.sendall(encode_command(*words))
        try:
            return self._read_reply()
        except ValueError as wrong:
            raise ConnectionError(f"the cache's answer is incomplete: {wrong}") from None

    def _read_reply(self) -> Any:
        line = _decode_line(self.replies.readline())
        kind, rest = line[:1], line[1:]
        if kind in ("+", ":"):
            return rest
        if kind not in ("$", "*"):
            raise ConnectionError(f"the cache answers: {rest}")
        if int(rest) < 0:
            return None
        if kind == "*":
            return [self._read_reply() for _ in range(int(rest))]
        return _decode_line(self.replies.read(int(rest) + 2), int(rest) + 2)


def _decode_line(line: bytes, least_bytes: int = 0) -> str:
    if len(line) < least_bytes or not line.endswith(b"\r\n"):
        raise ValueError("the connection has ended")
    return line[:-2].decode(errors="replace")


@contextmanager
def connect_blocking(
    host: str, port: int, tls: ssl.SSLContext | None = None, *, within_s: float = _CONNECT_S
) -> Iterator[BlockingCacheConnection]:
    """Connect to a server.  Raises OSError."""
    with ExitStack() as stack:
        link = stack.enter_context(socket.create_connection((host, port), within_s))
        link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls is not None:
            link = stack.enter_context(tls.wrap_socket(link, server_hostname=PEER_NAME))
        link.settimeout(None)
        yield BlockingCacheConnection(link, stack.enter_context(link.makefile("rb")))
