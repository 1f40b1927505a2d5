"""Which addresses may connect to the API, and which connection is closed to make room."""

import asyncio
import socket
import ssl
from contextlib import closing
from pathlib import Path

import pytest

from flightmode.api.server import connection_admission
from flightmode.api.server.connection_admission import FROM_ONE_ADDRESS, IN_ALL, ClientConnection, ConnectionGate
from flightmode.pki import CertificateAuthority, server_context
from tests.wait import NEVER_S, WAIT_S


@pytest.mark.parametrize(
    ("address", "comes"),
    [
        ("10.0.0.1", True),
        ("198.51.100.7", True),
        ("2001:db8::7", True),
        ("127.0.0.1", True),
        ("198.51.101.7", False),
        ("2001:db9::7", False),
    ],
)
def test_where_networks_are_named_others_do_not_come_in(address: str, comes: bool) -> None:
    door = ConnectionGate.from_addresses(["10.0.0.1", "a-name"], ["198.51.100.0/24", "2001:db8::/32"])
    assert door.is_address_allowed(ClientConnection(address, address in door.known)) is comes
    assert ConnectionGate.from_addresses(["10.0.0.1"]).is_address_allowed(ClientConnection(address, False))


class Speaker:
    def __init__(self, silent_s: float | None) -> None:
        """`silent_s` is the connection's idle time.  None means that it waits for an answer."""
        self._silent_s = silent_s
        self.is_gone = False

    @property
    def idle_since_s(self) -> float | None:
        """Return when the connection became idle, such that its idle time stays constant."""
        now_s = asyncio.get_running_loop().time()
        return None if self._silent_s is None else now_s - self._silent_s

    def hang_up(self) -> None:
        self.is_gone = True


def come(door: ConnectionGate, address: str, silent_s: float | None = 9.0) -> Speaker | None:
    """Connect a client, and return it.  Returns None if there was no room."""
    guest = ClientConnection(address, address in door.known)
    if not door.has_room(guest):
        return None
    speaker = Speaker(silent_s)
    guest.speaker = speaker
    door.guests[guest] = None
    return speaker


async def test_of_one_address_the_first_that_is_silent_makes_room() -> None:
    door = ConnectionGate()
    first, second, *_ = [come(door, "198.51.100.7", 9.0 if number else None) for number in range(FROM_ONE_ADDRESS)]
    assert come(door, "198.51.100.7") is not None
    assert first is not None
    assert second is not None
    assert (first.is_gone, second.is_gone) == (False, True)
    assert len(door.guests) == FROM_ONE_ADDRESS


@pytest.mark.parametrize("silent_s", [None, 0.1])
async def test_an_address_whose_connections_all_ask_gets_no_more_of_them(
    silent_s: float | None,
) -> None:
    """A client that was just answered may ask again.  Otherwise busy clients evict each other."""
    door = ConnectionGate()
    for _ in range(FROM_ONE_ADDRESS):
        come(door, "198.51.100.7", silent_s)
    assert come(door, "198.51.100.7") is None
    assert come(door, "198.51.100.8") is not None


async def test_a_crowd_from_several_addresses_keeps_nobody_out() -> None:
    door = ConnectionGate.from_addresses(["10.0.0.1"])
    for number in range(IN_ALL):
        come(door, f"198.51.100.{number % 5}", None)
    assert len(door.guests) == IN_ALL
    assert come(door, "203.0.113.1") is not None
    assert come(door, "10.0.0.1") is not None


async def test_who_is_not_named_is_sent_away_before_any_tls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    # Otherwise the handshake's timeout would also close an admitted client that sends nothing.
    monkeypatch.setattr(connection_admission, "HANDSHAKE_S", NEVER_S)
    CertificateAuthority.create("main").issue_node("ams", ["127.0.0.1"]).save(tmp_path, "node")
    listening = socket.create_server(("127.0.0.1", 0))
    listening.setblocking(False)

    class Shut(ConnectionGate):
        def is_address_allowed(self, guest: ClientConnection) -> bool:
            return False

    tls: ssl.SSLContext = server_context(tmp_path, client_required=False)
    receiving = asyncio.create_task(Shut().accept_connections(listening, tls, lambda _: asyncio.Protocol()))
    try:
        reader, writer = await asyncio.open_connection(*listening.getsockname())
        with closing(writer):
            assert await asyncio.wait_for(reader.read(), WAIT_S) == b""
    finally:
        receiving.cancel()
        await asyncio.gather(receiving, return_exceptions=True)
        listening.close()
