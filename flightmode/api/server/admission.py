"""Admission control before the TLS handshake: the port may be open to everyone.

A handshake costs a processor more than an answer does.  Machines of the cluster come in at once.
Of others there are only so many, from each address and in all, and their handshakes begin one after
the other.  Where there are too many, the one that has been silent for longest makes room, so that a
crowd that asks nothing keeps nobody out.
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
"""Connections of strangers."""
HANDSHAKE_S: Final = 3.0
"""Longest that a handshake may take."""
SILENT_S: Final = 0.5
"""Who has said nothing for so long makes room for others.  Less would have a crowd push each other
out before anybody is answered."""
BETWEEN_HANDSHAKES_S: Final = 0.01
BETWEEN_ANSWERS_S: Final = 0.02
"""To strangers of one address."""
_AGAIN_S: Final = 0.1
"""After an error of accept(2): there may be no descriptor left for a moment."""

Network = IPv4Network | IPv6Network


class Speaker(Protocol):
    """The protocol of a connection, behind TLS."""

    @property
    def silent_since_s(self) -> float | None:
        """By the loop's time; None: something was asked that is not answered yet."""

    def hang_up(self) -> None:
        """End the connection at once."""


@dataclass(eq=False, slots=True)
class Guest:
    """One connection."""

    address: str
    is_known: bool
    greeting: asyncio.Task[None] | None = None
    """Until its handshake is over."""
    greeted_s: float | None = None
    """When that began, by the loop's time; None: it waits for its turn."""
    speaker: Speaker | None = None

    def is_silent(self, now_s: float) -> bool:
        """Whether it has had time to say something, and has not."""
        since_s = self.greeted_s if self.speaker is None else self.speaker.silent_since_s
        return since_s is not None and now_s - since_s > SILENT_S

    def leave(self) -> None:
        if self.speaker is not None:
            self.speaker.hang_up()
        elif self.greeting is not None:
            self.greeting.cancel()


class _Turns:
    """One after the other, with a pause in between; who does not wait any more takes no turn."""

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
    """`known`: addresses of the cluster's machines.  `admits`: networks that may come besides them;
    none: everybody may."""

    known: frozenset[str] = frozenset()
    admits: tuple[Network, ...] = ()
    guests: dict[Guest, None] = field(default_factory=dict)
    """Strangers, in the order in which they came."""
    _greetings: _Turns = field(default_factory=lambda: _Turns(BETWEEN_HANDSHAKES_S))
    _answers: dict[str, _Turns] = field(default_factory=dict)

    @classmethod
    def of(cls, known: Iterable[str], admits: Iterable[str] = ()) -> "Door":
        """From addresses and networks as text; a name among them is nobody that is known."""
        addresses = frozenset(filter(None, map(_normal, known)))
        return cls(addresses, tuple(ip_network(each, strict=False) for each in admits))

    async def receive(
        self,
        listening: socket.socket,
        tls: ssl.SSLContext,
        make: Callable[[Guest], asyncio.Protocol],
    ) -> None:
        """Until cancelled.  `make`: the protocol that speaks with a guest; it calls `left`."""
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
        """Whether its address is one that is let in."""
        if guest.is_known or not self.admits:
            return True
        address = ip_address(guest.address)
        return address.is_loopback or any(address in network for network in self.admits)

    def has_room(self, guest: Guest) -> bool:
        """Whether there is, or somebody has made it."""
        if guest.is_known:
            return True
        mine = [each for each in self.guests if each.address == guest.address]
        if len(mine) >= FROM_ONE_ADDRESS:
            return self._sends_away(_silent(mine))
        if len(self.guests) < IN_ALL:
            return True
        # Whoever has the most connections gives one up, also one on which it has asked something.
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
            # It went away, or does not speak TLS as we do: not worth a line, anybody can do it.
            self.left(guest)
        except asyncio.CancelledError:
            self.left(guest)
            raise

    async def wait_for_answer(self, guest: Guest) -> None:
        """Until it is this stranger's turn to be answered."""
        if not guest.is_known:
            await self._answers.setdefault(guest.address, _Turns(BETWEEN_ANSWERS_S)).wait()

    def left(self, guest: Guest) -> None:
        """It is gone, or on its way.  May be repeated."""
        self.guests.pop(guest, None)
        if all(each.address != guest.address for each in self.guests):
            self._answers.pop(guest.address, None)


def _close_unless_served(guest: Guest, link: socket.socket, _: asyncio.Task[None]) -> None:
    """Also for one that was sent away before its greeting had begun."""
    guest.greeting = None
    if guest.speaker is None:
        link.close()


def _silent(guests: Iterable[Guest]) -> list[Guest]:
    now_s = asyncio.get_running_loop().time()
    return [each for each in guests if each.is_silent(now_s)]


def _normal(address: str) -> str | None:
    """As the kernel tells an address of IPv4 that came by IPv6; None: it is a name."""
    try:
        found = ip_address(address.partition("%")[0])
    except ValueError:
        return None
    mapped = found.ipv4_mapped if isinstance(found, IPv6Address) else None
    return str(mapped or found)
