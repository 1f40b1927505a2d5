"""A small HTTPS client: one request at a time to one node, over a persistent connection.

It replaces aiohttp here, because importing that would take most of the time of `flightmode status`.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field

import h11

from flightmode.model.hosts.api_and_ssh_address import bracket_ipv6
from flightmode.timeouts import limit_time

_PIECE_BYTES = 65536


class RequestNotSent(OSError):
    """No connection was made: the port refused it, or the host is off."""


@dataclass(frozen=True, slots=True)
class HttpsReply:
    """A whole response.  The headers' names are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


@dataclass(slots=True)
class HttpsConnection:
    """A connection to one node, for one request at a time."""

    host: str
    port: int
    tls: ssl.SSLContext
    _streams: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None
    _talk: h11.Connection = field(default_factory=lambda: h11.Connection(h11.CLIENT))

    async def request(self, method: str, target: str, body: bytes, *, connect_s: float) -> tuple[int, bytes]:
        """Send a request, and return the status and the body.  The caller sets the overall timeout.

        Raises NotSent, or OSError or ValueError for any other failure.
        """
        reply = await self.request_with_headers(method, target, body, {}, connect_s=connect_s)
        return reply.status, reply.body

    async def request_with_headers(
        self, method: str, target: str, body: bytes, headers: Mapping[str, str], *, connect_s: float
    ) -> HttpsReply:
        """Like `request`, with further headers, whose names are in lower case."""
        whole = False
        try:
            reader, writer = await self._ensure_connected(connect_s)
            writer.write(self._encode_request(method, target, body, headers))
            answer = await self._read_response(reader)
            whole = True
            return answer
        except h11.ProtocolError as wrong:
            raise ValueError(str(wrong)) from wrong
        finally:
            if whole and self._talk.our_state is self._talk.their_state is h11.DONE:
                self._talk.start_next_cycle()
            else:
                self.close()

    async def _ensure_connected(self, connect_s: float) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Return the open connection, or a new one if the node has closed it.  Raises NotSent."""
        if self._streams is not None:
            reader, writer = self._streams
            if not (reader.at_eof() or writer.is_closing()):
                return reader, writer
        self.close()
        try:
            async with limit_time(connect_s):
                self._streams = await asyncio.open_connection(self.host, self.port, ssl=self.tls)
        except TimeoutError:
            raise RequestNotSent(f"no connection within {connect_s:g} s") from None
        except OSError as wrong:
            raise RequestNotSent(str(wrong)) from wrong
        return self._streams

    def _encode_request(self, method: str, target: str, body: bytes, more: Mapping[str, str]) -> bytes:
        headers = [
            ("Host", f"{bracket_ipv6(self.host)}:{self.port}"),
            *{"accept": "application/json", **more}.items(),
            ("Content-Type", "application/json"),
            ("Content-Length", str(len(body))),
        ]
        events = (h11.Request(method=method, target=target, headers=headers), h11.Data(data=body), h11.EndOfMessage())
        return b"".join(self._talk.send(each) or b"" for each in events)

    async def _read_response(self, reader: asyncio.StreamReader) -> HttpsReply:
        status, headers, parts = 0, dict[str, str](), list[bytes]()
        while True:
            match self._talk.next_event():
                case h11.NEED_DATA:
                    self._talk.receive_data(await reader.read(_PIECE_BYTES))
                case h11.Response(status_code=status, headers=found):
                    headers = {name.decode(): value.decode("latin-1") for name, value in found}
                case h11.Data(data=part):
                    parts.append(bytes(part))
                case h11.EndOfMessage():
                    return HttpsReply(status, headers, b"".join(parts))

    def close(self) -> None:
        """Drop the connection at once.  May be repeated."""
        if self._streams is not None:
            with contextlib.suppress(OSError):
                self._streams[1].transport.abort()
        self._streams, self._talk = None, h11.Connection(h11.CLIENT)
