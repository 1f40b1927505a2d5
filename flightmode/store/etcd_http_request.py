"""Makes one request to one etcd member over its JSON gateway.

Every error becomes `EtcdRequestFailed`, which says whether any byte may have left this host.  That is what
matters for a write.  Nothing is retried here.  aiohttp retries on a stale connection only for
idempotent methods, and all of etcd's calls are POST.
"""

import asyncio
import io
import json
import os
import socket
import ssl
import sys
import weakref
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from typing import Any

import aiohttp

from flightmode.model.hosts.host_process_releases import USER_AGENT, release_from_path
from flightmode.store.etcd_messages import Json, MalformedEtcdAnswer, extract_error_text

AddressInfo = tuple[Any, ...]
"""One row of `socket.getaddrinfo`."""

WATCH_HEADERS = {
    # The member ends the stream when it has lost its leader, instead of going on in silence.
    "Grpc-Metadata-hasleader": "true",
    # Go's HTTP/1.1 server keeps reading after it starts to answer only without keep-alive.
    # Otherwise it would wait for the end of our progress requests before it answers.
    "Connection": "close",
}
# Only the link `current` is resolved, because /opt may be a link too.
_HOME = os.readlink(sys.prefix) if os.path.islink(sys.prefix) else sys.prefix
_USER_AGENT = USER_AGENT + release_from_path(_HOME)
"""Tells the nodes which release a proxy runs, for `flightmode status`."""


class EtcdRequestFailed(Exception):
    """An exchange with one member failed."""

    def __init__(self, text: str, *, sent: bool = True, refused: bool = False) -> None:
        super().__init__(text)
        self.sent = sent
        """Whether a byte of the request may have left; False only if there was no connection."""
        self.refused = refused
        """Whether one side did not accept the other's certificate."""


class EtcdGateway:
    """The HTTP client.  Made lazily, since aiohttp's session needs a running loop."""

    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._session: aiohttp.ClientSession | None = None
        self._waits: set[asyncio.Timeout] = set()
        self._sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
        self.closed = asyncio.Event()

    @asynccontextmanager
    async def enforce_deadline(self, ends_at_s: float) -> AsyncIterator[None]:
        """Raise TimeoutError at `ends_at_s` of the loop's time, or when the gateway is closed."""
        async with asyncio.timeout_at(ends_at_s) as wait:
            self._waits.add(wait)
            try:
                yield
            finally:
                self._waits.discard(wait)

    async def post(self, url: str, path: str, body: Json, connect_s: float) -> Json:
        """Make one unary call.  Raises Failed.  Only connecting has a timeout here."""
        data = io.BytesIO(json.dumps(body).encode())
        async with _translate_http_errors(), self._request(url + path, data, {}, connect_s) as response:
            return _parse_json_object(await response.read(), response.status)

    async def open_watch(self, url: str, requests: AsyncIterator[bytes], connect_s: float) -> EtcdWatchStream:
        """Open a two-way stream of messages, which the caller must close.  Raises Failed."""
        async with _translate_http_errors():
            response = await self._request(url + "/v3/watch", requests, WATCH_HEADERS, connect_s)
            if response.status != HTTPStatus.OK:
                async with response:
                    _parse_json_object(await response.read(), response.status)
        return EtcdWatchStream(response)

    def _request(
        self, url: str, data: object, headers: dict[str, str], connect_s: float
    ) -> aiohttp.client._RequestContextManager:
        if self.closed.is_set():
            raise EtcdRequestFailed("the client of the store is closed", sent=False)
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=0, socket_factory=self._new_socket),
                cookie_jar=aiohttp.DummyCookieJar(),
                headers={"Content-Type": "application/json", "User-Agent": _USER_AGENT},
                # With this header, etcd logs a warning at each request that the name on the
                # gateway's certificate is no user (auth/store.go).  We use no etcd users.
                skip_auto_headers=("Accept",),
            )
        return self._session.post(
            url,
            data=data,
            headers=headers,
            ssl=True if self._tls is None else self._tls,
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=connect_s),
        )

    def _new_socket(self, address: AddressInfo) -> socket.socket:
        family, kind, protocol = address[:3]
        new = socket.socket(family, kind, protocol)
        self._sockets.add(new)
        return new

    async def close(self) -> None:
        """Close the client, which fails all running requests.  May be repeated."""
        self.closed.set()
        for wait in self._waits:
            if not wait.expired():
                wait.reschedule(asyncio.get_running_loop().time())
        if self._session is not None:
            await self._session.close()
        await self._shut_down_sockets()

    async def _shut_down_sockets(self) -> None:
        """Shut down the sockets that still wait for a frozen member to finish the TLS shutdown."""
        for turn in range(10):
            left = [each for each in self._sockets if each.fileno() >= 0]
            if not left:
                break
            if turn == 0:
                for each in left:
                    with suppress(OSError):  # It may have ended in this very moment.
                        each.shutdown(socket.SHUT_RDWR)
            await asyncio.sleep(0)


class EtcdWatchStream:
    """The messages of one watch: one JSON object a line, of any length."""

    def __init__(self, response: aiohttp.ClientResponse) -> None:
        self._response = response
        self._buffer = bytearray()

    async def read_message(self) -> Json:
        """Return the next message.

        Raises Failed at the end of the stream, or for an error message.
        """
        async with _translate_http_errors():
            while (end := self._buffer.find(b"\n")) < 0:
                piece = await self._response.content.readany()
                if not piece:
                    raise EtcdRequestFailed("the member ended the stream")
                self._buffer += piece
            line = bytes(self._buffer[:end])
            del self._buffer[: end + 1]
            return _parse_json_object(line)

    def close(self) -> None:
        """Abort the connection, because a TLS shutdown would wait for a frozen member.

        May be repeated.
        """
        connection = self._response.connection
        if connection is not None and connection.transport is not None:
            connection.transport.abort()
        self._response.close()


def _parse_json_object(data: bytes, status: int = HTTPStatus.OK) -> Json:
    """Parse an answer's JSON object.

    Raises Failed for an error, and Malformed for invalid JSON.
    """
    try:
        answer = json.loads(data)
    except ValueError as error:
        if status != HTTPStatus.OK:
            raise EtcdRequestFailed(f"HTTP status {status}") from error
        raise MalformedEtcdAnswer("an answer that is not JSON") from error
    if not isinstance(answer, dict):
        raise MalformedEtcdAnswer("an answer that is not an object")
    if status != HTTPStatus.OK or "error" in answer:
        raise EtcdRequestFailed(extract_error_text(answer))
    return answer


@asynccontextmanager
async def _translate_http_errors() -> AsyncIterator[None]:
    try:
        yield
    except aiohttp.ConnectionTimeoutError as error:
        raise EtcdRequestFailed("connection timed out", sent=False) from error
    except aiohttp.ClientConnectorError as error:
        raise EtcdRequestFailed(_describe_error(error), sent=False, refused=_is_certificate_refusal(error)) from error
    except (aiohttp.ClientError, OSError) as error:
        raise EtcdRequestFailed(_describe_error(error), refused=_is_certificate_refusal(error)) from error
    except RuntimeError as error:
        # aiohttp raises this for a session or a connection that this side has closed.
        raise EtcdRequestFailed(str(error)) from error
    except MalformedEtcdAnswer as error:
        raise EtcdRequestFailed(str(error)) from error


def _describe_error(error: BaseException) -> str:
    """Return a short description of a transport error."""
    if isinstance(error, aiohttp.ClientConnectorCertificateError):
        return str(error.certificate_error)
    if isinstance(error, aiohttp.ClientConnectorError):
        return str(error.os_error)
    return str(error) or type(error).__name__


def _is_certificate_refusal(error: BaseException | None) -> bool:
    """Whether the error was caused by a rejected certificate, theirs or ours.

    With TLS 1.3 the server's verdict on our certificate arrives after the handshake, as an alert
    in the place of an answer.
    """
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError):
            return True
        if isinstance(error, ssl.SSLError) and any(
            word in (error.reason or "") for word in ("CERTIFICATE", "UNKNOWN_CA")
        ):
            return True
        error = error.__cause__ or error.__context__
    return False
