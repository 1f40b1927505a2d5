"""Serves the application over HTTPS with uvicorn."""

import asyncio
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import uvicorn
from starlette.types import ASGIApp, Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol, RequestResponseCycle

from flightmode.api.server.admission import Door, Guest

_GRACE_S = 1


class ApiServer:
    """Serves until it is stopped or its task is cancelled."""

    def __init__(
        self,
        app: ASGIApp,
        listening: socket.socket,
        tls: ssl.SSLContext,
        door: Door | None = None,
    ) -> None:
        """`door` limits the connections.  The default admits all addresses, and knows none."""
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
        self._listening, self._tls, self._door = listening, tls, door or Door()
        self._receiving: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Serve until stopped.

        Open connections then get one second, but the port is freed at once.
        """
        serving = asyncio.ensure_future(self._server.serve(sockets=[]))
        self._receiving = asyncio.create_task(
            self._door.receive(self._listening, self._tls, self._meet)
        )
        self._receiving.add_done_callback(lambda _: self._listening.close())
        try:
            await asyncio.shield(serving)
        except asyncio.CancelledError:
            self.stop()
            await serving
            raise
        finally:
            self.stop()
            await asyncio.gather(self._receiving, return_exceptions=True)

    def _meet(self, guest: Guest) -> "PeerProtocol":
        protocol = PeerProtocol(self._config, self._server.server_state, {})
        protocol.door, protocol.guest = self._door, guest
        return protocol

    def stop(self) -> None:
        """Let `run` end."""
        self._server.should_exit = True
        if self._receiving is not None:
            self._receiving.cancel()


class _QuietServer(uvicorn.Server):
    """A uvicorn server that installs no signal handlers."""

    @contextmanager
    def capture_signals(self) -> Iterator[None]:
        yield


class PeerProtocol(H11Protocol):
    """Puts the client's verified certificate into the scope, as ASGI's TLS extension has it."""

    door: Door
    guest: Guest

    def connection_made(self, transport: Any) -> None:
        super().connection_made(transport)
        peer = transport.get_extra_info("peercert")
        self.app = _WithPeer(self.app, common_name(peer), self.door, self.guest)
        self._silent_s = self.loop.time()
        self.guest.speaker = self

    def on_response_complete(self) -> None:
        self._silent_s = self.loop.time()
        super().on_response_complete()

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        self.door.left(self.guest)

    @property
    def silent_since_s(self) -> float | None:
        asked: RequestResponseCycle | None = self.cycle
        return self._silent_s if asked is None or asked.response_complete else None

    def hang_up(self) -> None:
        self.transport.abort()


class _WithPeer:
    """Wraps the application, and adds the client certificate's name to each request."""

    def __init__(self, app: Any, name: str | None, door: Door, guest: Guest) -> None:
        self._app, self._name, self._door, self._guest = app, name, door, guest

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._name is None:
            await self._door.wait_for_answer(self._guest)
        extensions = {**scope.get("extensions", {}), "tls": {"client_cert_name": self._name}}
        await self._app({**scope, "extensions": extensions}, receive, send)


def common_name(peer: dict[str, Any] | None) -> str | None:
    """Return the common name from the result of ssl.getpeercert(),
    or None without a certificate."""
    if not peer:
        return None
    for relative in peer.get("subject", ()):
        for key, value in relative:
            if key == "commonName":
                return str(value)
    return "a certificate without a name"
