"""Admission control before the TLS handshake, because the port may be open to everyone.

A handshake costs more CPU than a response.  The cluster's machines are admitted at once.  Other
clients are limited per address and in total, and their handshakes start one at a time.  At the
limit, the oldest idle connection is closed, so that a crowd of idle clients locks nobody out.
"""

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import partial
from ipaddress import IPv4Network, IPv6Address, IPv6Network, ip_address, ip_network
from typing import Final, Protocol

import structlog

from flightmode.api.server.detect_browser import is_browser

_log = structlog.get_logger("api.door")

FROM_ONE_ADDRESS: Final = 32
IN_ALL: Final = 128
"""The limit for connections from unknown addresses."""
HANDSHAKE_S: Final = 3.0
"""The time limit of a handshake."""
SILENT_S: Final = 0.5
"""A connection that is idle for this long may be closed for a new one.  With less, a crowd would
evict each other before any gets an answer."""
BETWEEN_HANDSHAKES_S: Final = 0.01
BETWEEN_ANSWERS_S: Final = 0.02
"""The pause between responses to one unknown address."""
_AGAIN_S: Final = 0.1
"""After an error of accept(2): there may be no descriptor left for a moment."""

Network = IPv4Network | IPv6Network
BrowserContext = Callable[[], ssl.SSLContext | None]
"""Returns the TLS context for a browser, or None for the ordinary one."""


class HttpConnection(Protocol):
    """The protocol of a connection, behind TLS."""

    @property
    def idle_since_s(self) -> float | None:
        """Since when the connection is idle, on the loop's clock.  None while a request is open."""

    def hang_up(self) -> None:
        """End the connection at once."""


@dataclass(eq=False, slots=True)
class ClientConnection:
    """One connection."""

    address: str
    is_known: bool
    greeting: asyncio.Task[None] | None = None
    """The task that runs the TLS handshake, until it is done."""
    greeted_s: float | None = None
    """When the handshake began, on the loop's clock.  None while it waits for its turn."""
    speaker: HttpConnection | None = None

    def is_idle(self, now_s: float) -> bool:
        """Whether it has been idle for longer than `SILENT_S`."""
        since_s = self.greeted_s if self.speaker is None else self.speaker.idle_since_s
        return since_s is not None and now_s - since_s > SILENT_S

    def disconnect(self) -> None:
        if self.speaker is not None:
            self.speaker.hang_up()
        elif self.greeting is not None:
            self.greeting.cancel()


class _RateLimiter:
    """Lets callers through one at a time, with a pause between them.

    A cancelled one uses no turn.
    """

    def __init__(self, pause_s: float) -> None:
        self._pause_s, self._next_s = pause_s, 0.0
        self._first = asyncio.Lock()

    async def wait(self) -> None:
        loop = asyncio.get_running_loop()
        async with self._first:
            if (left_s := self._next_s - loop.time()) > 0:
                await asyncio.sleep(left_s)
            self._next_s = loop.time() + self._pause_s


@dataclass
class ConnectionGate:
    """Admits or refuses connections.

    `known` are the addresses of the cluster's machines.  `admits` are the other allowed networks.
    If it is empty, all are allowed.
    """

    known: frozenset[str] = frozenset()
    admits: tuple[Network, ...] = ()
    guests: dict[ClientConnection, None] = field(default_factory=dict)
    """The connections from unknown addresses, oldest first."""
    _greetings: _RateLimiter = field(default_factory=lambda: _RateLimiter(BETWEEN_HANDSHAKES_S))
    _answers: dict[str, _RateLimiter] = field(default_factory=dict)

    @classmethod
    def from_addresses(cls, known: Iterable[str], admits: Iterable[str] = ()) -> ConnectionGate:
        """Build it from addresses and networks as text.  Host names in `known` are ignored."""
        addresses = frozenset(filter(None, map(_normalize_ip, known)))
        return cls(addresses, tuple(ip_network(each, strict=False) for each in admits))

    async def accept_connections(
        self,
        listening: socket.socket,
        tls: ssl.SSLContext,
        make: Callable[[ClientConnection], asyncio.Protocol],
        for_browsers: BrowserContext | None = None,
    ) -> None:
        """Accept connections until cancelled.

        `make` builds each one's protocol, which must call `forget_connection`.
        """
        loop = asyncio.get_running_loop()
        while True:
            try:
                link, where = await loop.sock_accept(listening)
            except OSError as failure:
                _log.warning("can't accept connections", why=str(failure))
                await asyncio.sleep(_AGAIN_S)
                continue
            address = _normalize_ip(where[0]) or ""
            guest = ClientConnection(address, address in self.known)
            if not (self.is_address_allowed(guest) and self.has_room(guest)):
                link.close()
                continue
            if not guest.is_known:
                self.guests[guest] = None
            guest.greeting = loop.create_task(self._run_tls_handshake(guest, link, tls, make, for_browsers))
            guest.greeting.add_done_callback(partial(_close_unless_served, guest, link))

    def is_address_allowed(self, guest: ClientConnection) -> bool:
        """Whether the connection's address is allowed."""
        if guest.is_known or not self.admits:
            return True
        address = ip_address(guest.address)
        return address.is_loopback or any(address in network for network in self.admits)

    def has_room(self, guest: ClientConnection) -> bool:
        """Whether the connection fits within the limits, after closing another one if necessary."""
        if guest.is_known:
            return True
        mine = [each for each in self.guests if each.address == guest.address]
        if len(mine) >= FROM_ONE_ADDRESS:
            return self._evict_first(_idle_connections(mine))
        if len(self.guests) < IN_ALL:
            return True
        # Without an idle one, the address with the most connections loses one, even a busy one.
        ((address, count),) = Counter(each.address for each in self.guests).most_common(1)
        most = [each for each in self.guests if each.address == address]
        return self._evict_first(_idle_connections(self.guests) or (most if count > 1 else []))

    def _evict_first(self, some: Sequence[ClientConnection]) -> bool:
        if not some:
            return False
        self.forget_connection(some[0])
        some[0].disconnect()
        return True

    async def _run_tls_handshake(
        self,
        guest: ClientConnection,
        link: socket.socket,
        tls: ssl.SSLContext,
        make: Callable[[ClientConnection], asyncio.Protocol],
        for_browsers: BrowserContext | None,
    ) -> None:
        loop = asyncio.get_running_loop()
        try:
            if not guest.is_known:
                await self._greetings.wait()
            began_s = loop.time()
            guest.greeted_s = began_s
            if for_browsers is not None:
                async with asyncio.timeout(HANDSHAKE_S):
                    if await is_browser(link):
                        tls = for_browsers() or tls
            left_s = max(began_s + HANDSHAKE_S - loop.time(), BETWEEN_HANDSHAKES_S)
            await loop.connect_accepted_socket(lambda: make(guest), link, ssl=tls, ssl_handshake_timeout=left_s)
        except OSError:
            # The client left, or the handshake failed.  Not logged, because anybody can cause this.
            self.forget_connection(guest)
        except asyncio.CancelledError:
            self.forget_connection(guest)
            raise

    async def throttle_if_unknown(self, guest: ClientConnection) -> None:
        """Wait for this connection's turn, if its address is unknown."""
        if not guest.is_known:
            await self._answers.setdefault(guest.address, _RateLimiter(BETWEEN_ANSWERS_S)).wait()

    def forget_connection(self, guest: ClientConnection) -> None:
        """Forget a connection that is closed or closing.  May be repeated."""
        self.guests.pop(guest, None)
        if all(each.address != guest.address for each in self.guests):
            self._answers.pop(guest.address, None)


def _close_unless_served(guest: ClientConnection, link: socket.socket, _: asyncio.Task[None]) -> None:
    """Close the socket unless its handshake succeeded,
    even if the task was cancelled before it ran."""
    guest.greeting = None
    if guest.speaker is None:
        link.close()


def _idle_connections(guests: Iterable[ClientConnection]) -> list[ClientConnection]:
    now_s = asyncio.get_running_loop().time()
    return [each for each in guests if each.is_idle(now_s)]


def _normalize_ip(address: str) -> str | None:
    """Normalize an IP address, and unwrap IPv4-mapped IPv6.  Returns None for a host name."""
    try:
        found = ip_address(address.partition("%")[0])
    except ValueError:
        return None
    mapped = found.ipv4_mapped if isinstance(found, IPv6Address) else None
    return str(mapped or found)
