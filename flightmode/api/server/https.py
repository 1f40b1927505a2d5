"""Serves the application over HTTPS with uvicorn."""

import asyncio
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Any

import h11  # noqa: TID251
import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle

from flightmode.api.server.connection_admission import BrowserContext, ClientConnection, ConnectionGate
from flightmode.model.hosts.deputy_certificate_names import fingerprint_of
from flightmode.model.node_users import PROXY_OF, PROXY_UNIT_NAME

_GRACE_S = 1
REQUEST_S = 5.0
"""The time for a whole request to arrive: from the handshake, or later from its first byte."""

Knows = Callable[[str | None, str | None], bool]
"""Whether the certificate with this name and fingerprint is admitted."""


class ApiServer:
    """Serves until it is stopped or its task is cancelled."""

    def __init__(
        self,
        app: ASGIApp,
        listening: socket.socket,
        tls: ssl.SSLContext,
        door: ConnectionGate | None = None,
        knows: Knows = lambda name, _: name is not None,
        for_browsers: BrowserContext | None = None,
    ) -> None:
        """`door` limits the connections.  The default admits all addresses, and knows none.

        A client that `knows` denies is answered as slowly as one without a certificate.
        """
        self._knows = knows
        self._for_browsers = for_browsers
        self._config = uvicorn.Config(
            app,
            http=PeerProtocol,
            ws="none",
            lifespan="off",
            log_config=None,
            access_log=False,
            server_header=False,
            timeout_keep_alive=30,
            timeout_graceful_shutdown=_GRACE_S,
        )
        self._config.load()
        self._server = _QuietServer(self._config)
        self._listening, self._tls, self._door = listening, tls, door or ConnectionGate()
        self._receiving: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Serve until stopped.

        Open requests then get one second, but the port is freed at once.
        If accepting fails, this raises the failure, so that the agent replaces the process.
        """
        serving = asyncio.ensure_future(self._server.serve(sockets=[]))
        self._receiving = asyncio.create_task(
            self._door.accept_connections(self._listening, self._tls, self._create_protocol, self._for_browsers)
        )
        self._receiving.add_done_callback(lambda _: self._listening.close())
        self._receiving.add_done_callback(lambda _: self._server.stop())
        try:
            await asyncio.shield(serving)
        except asyncio.CancelledError:
            self.stop()
            await serving
            raise
        finally:
            self.stop()
            await asyncio.gather(self._receiving, return_exceptions=True)
        if not self._receiving.cancelled():
            self._receiving.result()

    def _create_protocol(self, guest: ClientConnection) -> PeerProtocol:
        protocol = PeerProtocol(self._config, self._server.server_state, {})
        protocol.door, protocol.guest, protocol.knows = self._door, guest, self._knows
        return protocol

    def stop(self) -> None:
        """Let `run` end."""
        self._server.stop()
        if self._receiving is not None:
            self._receiving.cancel()


class _QuietServer(uvicorn.Server):
    """A uvicorn server that installs no signal handlers, and sleeps while it is idle."""

    def __init__(self, config: uvicorn.Config) -> None:
        super().__init__(config)
        self._stopped = asyncio.Event()

    def stop(self) -> None:
        self.should_exit = True
        self._stopped.set()

    async def main_loop(self) -> None:
        """Renew the header `Date` each second.  uvicorn would wake ten times as often, to look for a stop."""
        while not await self.on_tick(0):
            with suppress(TimeoutError):
                async with asyncio.timeout(1):
                    await self._stopped.wait()

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class PeerProtocol(H11Protocol):
    """Puts the client's verified certificate into the scope, and limits the time for a request.

    uvicorn itself only closes a connection that stays silent after a response.
    """

    door: ConnectionGate
    guest: ClientConnection
    knows: Knows
    _deadline: asyncio.TimerHandle | None = None

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        self._socket = transport.get_extra_info("socket")
        peer = transport.get_extra_info("peercert")
        name, serial = common_name(peer), peer["serialNumber"] if peer else None
        der = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        fingerprint = None if der is None else fingerprint_of(der)
        tls = {"client_cert_name": name, "client_cert_fingerprint": fingerprint, "client_cert_serial": serial}
        self.app = _ClientCertMiddleware(self.app, tls, self.knows(name, fingerprint), self.door, self.guest)
        self._silent_s = self.loop.time()
        self.guest.speaker = self
        self._set_deadline()

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        self._set_deadline()

    def on_response_complete(self) -> None:
        self._silent_s = self.loop.time()
        self._clear_deadline()
        super().on_response_complete()
        self._set_deadline()

    def _set_deadline(self) -> None:
        """Start the clock when a request begins to arrive.  More bytes don't extend its time."""
        is_idle = self.conn.their_state is h11.IDLE and not self.conn.trailing_data[0]
        if self._is_request_received():
            self._clear_deadline()
        elif is_idle and self.cycle is not None:
            # Between two requests.  uvicorn stops its own timer if a body ends after its response.
            self._clear_deadline()
            self._unset_keepalive_if_required()
            self.timeout_keep_alive_task = self.loop.call_later(
                self.timeout_keep_alive, self.timeout_keep_alive_handler
            )
        elif self._deadline is None:
            self._deadline = self.loop.call_later(REQUEST_S, self._on_request_timeout)

    def _is_request_received(self) -> bool:
        """Whether it is our turn: the request is complete, or is a watch that is being answered."""
        asked: RequestResponseCycle | None = self.cycle
        if asked is None or asked.response_complete:
            return False
        return asked.response_started or not asked.more_body

    def _on_request_timeout(self) -> None:
        self._deadline = None
        if not self._is_request_received():
            self.hang_up()

    def _clear_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    def shutdown(self) -> None:
        """End a watch at once.  uvicorn would wait for its end in vain, and then log a traceback."""
        asked: RequestResponseCycle | None = self.cycle
        if asked is not None and asked.response_started and not asked.response_complete:
            self.hang_up()
        else:
            super().shutdown()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self._clear_deadline()
        self.door.forget_connection(self.guest)

    @property
    def idle_since_s(self) -> float | None:
        asked: RequestResponseCycle | None = self.cycle
        return self._silent_s if asked is None or asked.response_complete else None

    def hang_up(self) -> None:
        if not self.transport.is_closing():
            self.transport.abort()
            return
        # After a second `close`, asyncio's `abort` does nothing, or raises on Debian 12.
        with suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)


@dataclass(frozen=True, slots=True)
class _ClientCertMiddleware:
    """Wraps the application, and adds the client's certificate to each request."""

    app: Any
    tls: dict[str, str | None]
    is_known: bool
    door: ConnectionGate
    guest: ClientConnection

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if not self.is_known:
            await self.door.throttle_if_unknown(self.guest)
        extensions = {**scope.get("extensions", {}), "tls": self.tls}
        await self.app({**scope, "extensions": extensions}, receive, send)


def common_name(peer: dict[str, Any] | None) -> str | None:
    """Return the common name from the result of ssl.getpeercert(),
    or None without a certificate.  That of a node's proxy gets a prefix."""
    if not peer:
        return None
    fields = dict(field for relative in peer.get("subject", ()) for field in relative)
    prefix = PROXY_OF if fields.get("organizationalUnitName") == PROXY_UNIT_NAME else ""
    return prefix + str(fields.get("commonName", "a certificate without a name"))
