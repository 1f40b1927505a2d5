"""Messages to ntfy prefer IPv4, and use IPv6 when that is missing, dead or out of quota."""

import asyncio
import socket
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from aiohttp import web

from flightmode.alerts.channels.ntfy import Ntfy
from flightmode.alerts.channels.port import Notification
from flightmode.errors import NotDelivered

V4 = "127.0.0.1"
V6 = "::1"
NOTE = Notification("title", "body")


@dataclass
class Server:
    """Listens on both loopback addresses, under a name whose IPv6 address comes first."""

    addresses: list[str] = field(default_factory=lambda: [V6, V4])
    statuses: dict[str, int] = field(default_factory=dict)
    senders: list[str] = field(default_factory=list)
    ports: dict[str, int] = field(default_factory=dict)
    is_ipv4_silent: bool = False
    hangs_up: bool = False

    async def answer(self, request: web.Request) -> web.Response:
        self.senders.append(str(request.remote))
        if self.hangs_up and request.transport is not None:
            request.transport.close()
        status = self.statuses.get(str(request.remote), 200)
        return web.json_response({"code": 42908} if status == 429 else {}, status=status)

    async def resolve(self, _host: str, _port: int, family: int) -> list[dict[str, Any]]:
        if self.is_ipv4_silent and family == socket.AF_INET:
            await asyncio.Event().wait()
        families = {V4: socket.AF_INET, V6: socket.AF_INET6}
        found = [
            {"hostname": "ntfy", "host": ip, "port": self.ports[ip], "family": families[ip], "proto": 0, "flags": 0}
            for ip in self.addresses
            if family in (socket.AF_UNSPEC, families[ip])
        ]
        if not found:
            raise socket.gaierror(socket.EAI_NONAME, "no address")
        return found

    async def close(self) -> None:
        """As a resolver, it keeps nothing open."""


@pytest.fixture
async def server(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Server]:
    made = Server()
    app = web.Application()
    app.router.add_post("/", made.answer)
    runner = web.AppRunner(app)
    await runner.setup()
    for address in (V4, V6):
        await web.TCPSite(runner, address, 0).start()
    made.ports = {address[0]: address[1] for address in runner.addresses}
    monkeypatch.setattr("aiohttp.connector.DefaultResolver", lambda **_: made)
    yield made
    await runner.cleanup()


async def send(times: int = 1, url: str = "http://ntfy.invalid") -> None:
    channel = Ntfy(url, "shop")
    try:
        for _ in range(times):
            await channel.send(NOTE)
    finally:
        await channel.close()


async def test_ipv4_comes_first(server: Server) -> None:
    await send(2)
    assert server.senders == [V4, V4]


async def test_after_a_429_the_other_family_takes_over(server: Server) -> None:
    server.statuses = {V4: 429}
    await send(2)
    assert server.senders == [V4, V6, V6]


async def test_ipv6_alone_is_enough(server: Server) -> None:
    server.addresses = [V6]
    await send(2)
    assert server.senders == [V6, V6]


@pytest.mark.slow
async def test_a_silent_ipv4_only_delays_the_message(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flightmode.alerts.channels.http_client._FAMILY_CONNECT_TIMEOUT_S", 0.3)
    server.is_ipv4_silent = True
    await send()
    assert server.senders == [V6]


@pytest.mark.parametrize(("addresses", "status"), [([V4], 200), ([V4, V6], 429), ([V4, V6], 404)])
async def test_a_limit_that_ipv6_does_not_help_is_reported(server: Server, addresses: list[str], status: int) -> None:
    server.addresses = addresses
    server.statuses = {V4: 429, V6: status}
    with pytest.raises(NotDelivered, match="daily limit"):
        await send()
    assert server.senders == addresses


async def test_another_error_is_not_sent_twice(server: Server) -> None:
    server.statuses = {V4: 500}
    with pytest.raises(NotDelivered, match="HTTP 500"):
        await send()
    assert server.senders == [V4]


async def test_a_message_whose_answer_is_lost_is_not_sent_twice(server: Server) -> None:
    server.hangs_up = True
    with pytest.raises(NotDelivered, match="can't be reached"):
        await send()
    assert server.senders == [V4]


async def test_an_ip_address_is_asked_once(server: Server) -> None:
    server.statuses = {V4: 429}
    with pytest.raises(NotDelivered, match="HTTP 429"):
        await send(url=f"http://{V4}:{server.ports[V4]}")
    assert server.senders == [V4]
