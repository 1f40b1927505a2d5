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


class Speaker(Protocol):
    """The protocol of a connection, behind TLS."""

    @property
    def silent_since_s(self) -> float | None:
        """Since when the connection is idle, on the loop's clock.  None while a request is open."""

    def hang_up(self) -> None:
        """End the connection at once."""


@dataclass(eq=False, slots=True)
class Guest:
    """One connection."""

    address: str
    is_known: bool
    greeting: asyncio.Task[None] | None = None
    """The task that runs the TLS handshake, until it is done."""
    greeted_s: float | None = None
    """When the handshake began, on the loop's clock.  None while it waits for its turn."""
    speaker: Speaker | None = None

    def is_silent(self, now_s: float) -> bool:
        """Whether it has been idle for longer than `SILENT_S`."""
        since_s = self.greeted_s if self.speaker is None else self.speaker.silent_since_s
        return since_s is not None and now_s - since_s > SILENT_S

    def leave(self) -> None:
        if self.speaker is not None:
            self.speaker.hang_up()
        elif self.greeting is not None:
            self.greeting.cancel()


class _Turns:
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
class Door:
    """Admits or refuses connections.

    `known` are the addresses of the cluster's machines.  `admits` are the other allowed networks.
    If it is empty, all are allowed.
    """

    known: frozenset[str] = frozenset()
    admits: tuple[Network, ...] = ()
    guests: dict[Guest, None] = field(default_factory=dict)
    """The connections from unknown addresses, oldest first."""
    _greetings: _Turns = field(default_factory=lambda: _Turns(BETWEEN_HANDSHAKES_S))
    _answers: dict[str, _Turns] = field(default_factory=dict)

    @classmethod
    def of(cls, known: Iterable[str], admits: Iterable[str] = ()) -> "Door":
        """Build it from addresses and networks as text.  Host names in `known` are ignored."""
        addresses = frozenset(filter(None, map(_normal, known)))
        return cls(addresses, tuple(ip_network(each, strict=False) for each in admits))

    async def receive(
        self,
        listening: socket.socket,
        tls: ssl.SSLContext,
        make: Callable[[Guest], asyncio.Protocol],
    ) -> None:
        """Accept connections until cancelled.

        `make` builds each one's protocol, which must call `left`.
        """
        loop = asyncio.get_running_loop()
        while True:
            try:
                link, where = await loop.sock_accept(listening)
            except OSError as failure:
                _log.warning("can't accept connections", why=str(failure))
                await asyncio.sleep(_AGAIN_S)
                continue
            address = _normal(where[0]) or ""
            guest = Guest(address, address in self.known)
            if not (self.may_come(guest) and self.has_room(guest)):
                link.close()
                continue
            if not guest.is_known:
                self.guests[guest] = None
            guest.greeting = loop.create_task(self._greet(guest, link, tls, make))
            guest.greeting.add_done_callback(partial(_close_unless_served, guest, link))

    def may_come(self, guest: Guest) -> bool:
        """Whether the connection's address is allowed."""
        if guest.is_known or not self.admits:
            return True
        address = ip_address(guest.address)
        return address.is_loopback or any(address in network for network in self.admits)

    def has_room(self, guest: Guest) -> bool:
        """Whether the connection fits within the limits, after closing another one if necessary."""
        if guest.is_known:
            return True
        mine = [each for each in self.guests if each.address == guest.address]
        if len(mine) >= FROM_ONE_ADDRESS:
            return self._sends_away(_silent(mine))
        if len(self.guests) < IN_ALL:
            return True
        # Without an idle one, the address with the most connections loses one, even a busy one.
        ((address, count),) = Counter(each.address for each in self.guests).most_common(1)
        most = [each for each in self.guests if each.address == address]
        return self._sends_away(_silent(self.guests) or (most if count > 1 else []))

    def _sends_away(self, some: Sequence[Guest]) -> bool:
        if not some:
            return False
        self.left(some[0])
        some[0].leave()
        return True

    async def _greet(
        self,
        guest: Guest,
        link: socket.socket,
        tls: ssl.SSLContext,
        make: Callable[[Guest], asyncio.Protocol],
    ) -> None:
        try:
            if not guest.is_known:
                await self._greetings.wait()
            guest.greeted_s = asyncio.get_running_loop().time()
            await asyncio.get_running_loop().connect_accepted_socket(
                lambda: make(guest), link, ssl=tls, ssl_handshake_timeout=HANDSHAKE_S
            )
        except OSError:
            # The client left, or the handshake failed.  Not logged, because anybody can cause this.
            self.left(guest)
        except asyncio.CancelledError:
            self.left(guest)
            raise

    async def wait_for_answer(self, guest: Guest) -> None:
        """Wait for this connection's turn, if its address is unknown."""
        if not guest.is_known:
            await self._answers.setdefault(guest.address, _Turns(BETWEEN_ANSWERS_S)).wait()

    def left(self, guest: Guest) -> None:
        """Forget a connection that is closed or closing.  May be repeated."""
        self.guests.pop(guest, None)
        if all(each.address != guest.address for each in self.guests):
            self._answers.pop(guest.address, None)


def _close_unless_served(guest: Guest, link: socket.socket, _: asyncio.Task[None]) -> None:
    """Close the socket unless its handshake succeeded,
    even if the task was cancelled before it ran."""
    guest.greeting = None
    if guest.speaker is None:
        link.close()


def _silent(guests: Iterable[Guest]) -> list[Guest]:
    now_s = asyncio.get_running_loop().time()
    return [each for each in guests if each.is_silent(now_s)]


def _normal(address: str) -> str | None:
    """Normalize an IP address, and unwrap IPv4-mapped IPv6.  Returns None for a host name."""
    try:
        found = ip_address(address.partition("%")[0])
    except ValueError:
        return None
    mapped = found.ipv4_mapped if isinstance(found, IPv6Address) else None
    return str(mapped or found)
