"""The lanes of one real HAProxy, and whom its log names.  `test_entry_overload.py` has the longer floods."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import pytest
from aiohttp import web

from chaos.entries import Entry
from flightmode.model.web.access_log import SOCKET
from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.rules.access_log import DATAGRAM_BYTES, parse_datagram
from flightmode.parts.entry.haproxy.rules.lanes import HEAVY_LANE
from tests.integration.entry_bed import Answer, App, Bed, bed_of
from tests.wait import NEVER_S, until

pytestmark = pytest.mark.integration

THREADS: Final = 10
DIRECT: Final = 1
LANE_SIZE: Final = 3
"""With ten threads, one request of a flood passes the heavy lane by, and the lane begins with three."""
LETTERS: Final = "abcdefghijkl"
ONE_CLIENT: Final = [(f"/held/{letter}", 1) for letter in LETTERS]
ONE_PAGE: Final = [(f"/held/{number}/pdf", number) for number in range(len(LETTERS))]


class HoldingApp(App):
    """Holds each request below /held until the test lets it go."""

    def __init__(self, entry: Entry) -> None:
        super().__init__(entry)
        self.held = 0
        self.permits = asyncio.Semaphore(0)

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.path.startswith("/held"):
            self.held += 1
            await self.permits.acquire()
            self.held -= 1
        return await super()._answer(request)

    def let_go(self, requests: int) -> None:
        for _ in range(requests):
            self.permits.release()


@asynccontextmanager
async def start_site(room: Path, timeout_s: float = NEVER_S) -> AsyncIterator[tuple[Bed, HoldingApp]]:
    """Start one machine.  The test is its trusted proxy, so it can name its clients."""
    async with bed_of(room, 1, app_threads=THREADS, trusted_proxies=("127.0.0.0/8",), timeout_s=timeout_s) as bed:
        app = HoldingApp(bed.entries["web1"])
        await bed.apps["web1"].stop()
        await app.start()
        try:
            await bed.until_up("web1", "web1")
            yield bed, app
        finally:
            await app.stop()


def send(bed: Bed, path: str, client: int, forged: int = 0) -> asyncio.Task[Answer]:
    """The client itself has written the first address of the header."""
    headers = {"X-Forwarded-For": f"192.0.2.{forged}, 198.18.0.{client}"}
    return asyncio.create_task(bed.ask("web1", path, headers=headers))


async def until_lane_has(bed: Bed, app: HoldingApp, *, held: int, queued: int) -> None:
    master = HaproxyMaster(Path(bed.entries["web1"].settings.run_dir))

    async def count_requests() -> tuple[int, int]:
        worker = await master.read_backend_stats(HEAVY_LANE)
        return app.held, worker.rows[HEAVY_LANE].queued

    await until(count_requests, "the requests are held or queued", equals=(held, queued))


async def start_flood(bed: Bed, app: HoldingApp, requests: list[tuple[str, int]]) -> list[asyncio.Task[Answer]]:
    """Send one request after the other, because simultaneous ones may exceed HAProxy's limit a little."""
    flood: list[asyncio.Task[Answer]] = []
    for path, client in requests:
        flood.append(send(bed, path, client, forged=len(flood)))
        held = min(len(flood), DIRECT + LANE_SIZE)
        await until_lane_has(bed, app, held=held, queued=len(flood) - held)
    return flood


@pytest.mark.parametrize("requests", [ONE_CLIENT, ONE_PAGE], ids=["one client", "one page"])
async def test_a_flood_waits_while_another_customer_is_served(tmp_path: Path, requests: list[tuple[str, int]]) -> None:
    async with start_site(tmp_path) as (bed, app):
        flood = await start_flood(bed, app, requests)
        assert (await send(bed, "/cart", client=200)).status == 200
        app.let_go(len(flood))
        assert {answer.status for answer in await asyncio.gather(*flood)} == {200}


async def test_event_streams_take_no_lane(tmp_path: Path) -> None:
    async with start_site(tmp_path) as (bed, app):
        headers = {"Accept": "text/event-stream"}
        streams = [asyncio.create_task(bed.ask("web1", "/held", headers=headers)) for _ in range(2 * THREADS)]
        await until_lane_has(bed, app, held=len(streams), queued=0)
        app.let_go(len(streams))
        await asyncio.gather(*streams)


async def test_no_request_is_refused_before_the_timeout(tmp_path: Path) -> None:
    async with start_site(tmp_path, timeout_s=1) as (bed, app):
        began_s = time.monotonic()
        flood = [send(bed, path, client) for path, client in ONE_CLIENT]
        await asyncio.wait(flood, return_when=asyncio.FIRST_COMPLETED)
        waited_s = time.monotonic() - began_s
        app.let_go(len(flood))
        await asyncio.gather(*flood)
        assert waited_s > 0.9


async def test_the_lane_grows_only_when_its_requests_are_answered(tmp_path: Path) -> None:
    async with start_site(tmp_path) as (bed, app):
        keeper = bed.controllers["web1"].heavy_limit
        flood = await start_flood(bed, app, ONE_CLIENT)
        for _ in range(3):
            await keeper._adjust_once()

        answered = DIRECT + LANE_SIZE
        for index, request in enumerate(flood[:answered]):
            app.let_go(1)
            await request
            await until_lane_has(bed, app, held=LANE_SIZE, queued=len(flood) - index - 1 - LANE_SIZE)
        await keeper._adjust_once()
        await until_lane_has(bed, app, held=LANE_SIZE + 1, queued=len(flood) - answered - LANE_SIZE - 1)
        app.let_go(len(flood))
        await asyncio.gather(*flood)


@pytest.mark.parametrize(("trusted_proxies", "client"), [((), "127."), (("127.0.0.0/8",), "203.0.113.9")])
async def test_only_a_trusted_proxy_names_the_logged_client(
    tmp_path: Path, trusted_proxies: tuple[str, ...], client: str
) -> None:
    async with bed_of(tmp_path, 1, trusted_proxies=trusted_proxies) as bed:
        await bed.until_up("web1", "web1")
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
            receiver.setblocking(False)
            receiver.bind(f"{bed.entries['web1'].settings.run_dir}/{SOCKET}")
            await bed.ask("web1", "/cart?token=secret", headers={"X-Forwarded-For": "198.51.100.1, 203.0.113.9"})
            request = await until(
                lambda: parse_datagram(receiver.recv(DATAGRAM_BYTES)), "it is logged", not_yet=BlockingIOError
            )
    assert request.client.startswith(client)
    assert request.path == "/cart"
