"""A small HTTPS client: one request at a time to one node, over a persistent connection.

It replaces aiohttp here, because importing that would take most of the time of `flightmode status`.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import h11  # noqa: TID251

from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6

_PIECE_BYTES = 65536
_HEADER_BYTES = 1 << 17


class RequestNotSent(OSError):
    """No connection was made: the port refused it, or the host is off."""


@dataclass(frozen=True, slots=True)
class HttpsReply:
    """A whole response.  The headers' names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class InvalidHttp(ValueError):
    """A message is not HTTP, or ends too early."""


class HttpStream:
    """HTTP/1.1 on one open connection.  It raises OSError and InvalidHttp, and has no timeouts."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._http = h11.Connection(h11.CLIENT, _HEADER_BYTES)

    @property
    def is_open(self) -> bool:
        return not (self._reader.at_eof() or self._writer.is_closing())

    async def send_request(
        self, method: str, target: str, headers: Sequence[tuple[str, str]], body: bytes = b""
    ) -> tuple[int, dict[str, str]]:
        """Return the status and the headers, without waiting for the body."""
        try:
            request = h11.Request(method=method, target=target, headers=list(headers))
            events = (request, h11.Data(data=body), h11.EndOfMessage())
            self._writer.write(b"".join(self._http.send(each) or b"" for each in events))
        except h11.ProtocolError as wrong:
            raise InvalidHttp(str(wrong)) from wrong
        while not isinstance(event := await self._read_event(), h11.Response):
            continue
        return event.status_code, {name.decode(): value.decode("latin-1") for name, value in event.headers}

    async def read_body_part(self) -> bytes | None:
        """Return None at the end of the body."""
        event = await self._read_event()
        return bytes(event.data) if isinstance(event, h11.Data) else None

    def prepare_reuse(self) -> bool:
        """Return whether another request may follow."""
        if is_done := self._http.our_state is self._http.their_state is h11.DONE:
            self._http.start_next_cycle()
        return is_done

    def close(self) -> None:
        with contextlib.suppress(OSError):
            self._writer.transport.abort()

    async def _read_event(self) -> object:
        try:
            while (event := self._http.next_event()) is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(_PIECE_BYTES))
        except h11.ProtocolError as wrong:
            raise InvalidHttp(str(wrong)) from wrong
        if isinstance(event, h11.ConnectionClosed):
            raise InvalidHttp("the connection is closed")
        return event


@dataclass(slots=True)
class HttpsConnection:
    """A connection to one node, for one request at a time."""

    host: str
    port: int
    tls: ssl.SSLContext
    _stream: HttpStream | None = None

    async def request(self, method: str, target: str, body: bytes, *, connect_s: float) -> tuple[int, bytes]:
        """Send a request, and return the status and the body.  The caller sets the overall timeout.

        Raises RequestNotSent, or OSError or ValueError for any other failure.
        """
        reply = await self.request_with_headers(method, target, body, {}, connect_s=connect_s)
        return reply.status, reply.body

    async def request_with_headers(
        self, method: str, target: str, body: bytes, headers: Mapping[str, str], *, connect_s: float
    ) -> HttpsReply:
        """Like `request`, with further headers, whose names are in lower case."""
        sent = [
            ("Host", f"{bracket_ipv6(self.host)}:{self.port}"),
            *{"accept": "application/json", "content-type": "application/json", **headers}.items(),
            ("Content-Length", str(len(body))),
        ]
        stream = await self._ensure_connected(connect_s)
        try:
            status, received = await stream.send_request(method, target, sent, body)
            parts = list[bytes]()
            while (part := await stream.read_body_part()) is not None:
                parts.append(part)
            return HttpsReply(status, received, b"".join(parts))
        finally:
            if not stream.prepare_reuse():
                self.close()

    async def _ensure_connected(self, connect_s: float) -> HttpStream:
        """Return the open connection, or a new one if the node has closed it.  Raises RequestNotSent."""
        if self._stream is not None and self._stream.is_open:
            return self._stream
        self.close()
        try:
            async with asyncio.timeout(connect_s):
                self._stream = HttpStream(*await asyncio.open_connection(self.host, self.port, ssl=self.tls))
        except TimeoutError:
            raise RequestNotSent(f"no connection within {connect_s:g} s") from None
        except OSError as wrong:
            raise RequestNotSent(str(wrong)) from wrong
        return self._stream

    def close(self) -> None:
        """Drop the connection at once.  May be repeated."""
        stream, self._stream = self._stream, None
        if stream is not None:
            stream.close()
