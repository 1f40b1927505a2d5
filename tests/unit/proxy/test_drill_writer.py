"""The writer measures what it gets, follows its orders, and stops by itself."""

import asyncio
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest
import trustme
from aiohttp import web
from aiohttp.test_utils import TestServer
from structlog.testing import capture_logs

from flightmode.config import parse_config
from flightmode.daemon.proxy_process.drill_writer_factory import writer_address
from flightmode.errors import ProxySettingsWrong, ServerRefusedConnection
from flightmode.model.drills.drill import WriterOrders, WriterReport
from flightmode.model.web.entry import EntryMachine, EntrySite
from flightmode.parts.drills.proxy.probe_row_writer import DrillWriter, Visit
from flightmode.parts.drills.proxy.site_visitor import SiteVisitor
from flightmode.parts.drills.proxy.writer_supervisor import WriterSupervisor
from flightmode.proxy.traffic_report_encoding import sample_from_stats
from tests.unit.operations.people_setup import TOML
from tests.wait import until

WRITE = WriterOrders("d1", for_s=60.0)
COUNT = replace(WRITE, count=True)


@dataclass
class World:
    """A node, a clock, and a table whose inserts end as the test says."""

    now_s: float = 0.0
    orders: WriterOrders | None = WRITE
    heard: WriterReport = field(default_factory=WriterReport)
    outcomes: asyncio.Queue[Exception | None] = field(default_factory=asyncio.Queue)
    rows: set[int] = field(default_factory=set)
    is_readable: bool = True
    is_closed: bool = False
    is_waiting: bool = False
    refusal: Exception | None = None
    visit: Visit | None = None

    def __post_init__(self) -> None:
        self.follow = WriterSupervisor(self._ask, self._writer, "p1", lambda: self.now_s)

    async def report(self, orders: WriterOrders | None = WRITE) -> WriterReport:
        self.orders = orders
        with capture_logs():
            await self.follow.poll_orders()
        return self.heard

    async def answers(self, after_s: float, failure: Exception | None = None) -> None:
        await until(lambda: self.is_waiting)
        self.now_s += after_s
        self.outcomes.put_nowait(failure)
        await self.outcomes.join()

    async def _ask(self, report: WriterReport) -> WriterOrders | None:
        self.heard = report
        return self.orders

    async def _writer(self, _: str) -> DrillWriter:
        if self.refusal is not None:
            raise self.refusal
        return DrillWriter(self, self.visit, lambda: self.now_s)

    async def insert(self, number: int) -> None:
        self.is_waiting = True
        failure = await self.outcomes.get()
        self.is_waiting = False
        self.outcomes.task_done()
        if failure is not None:
            raise failure
        self.rows.add(number)

    async def read_row_numbers(self) -> set[int]:
        if not self.is_readable:
            raise ServerRefusedConnection("gone")
        return self.rows

    async def delete(self) -> None:
        self.rows = set()

    async def close(self) -> None:
        self.is_closed = True


@pytest.fixture
async def world(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[World]:
    for name in ("EVERY_S", "AGAIN_S", "WEB_EVERY_S"):
        monkeypatch.setattr(f"flightmode.parts.drills.proxy.probe_row_writer.{name}", 0.001)
    made = World()
    yield made
    await made.report(WriterOrders())


async def test_it_measures_the_pause_and_the_errors_and_finds_a_lost_row(world: World) -> None:
    assert await world.report() == WriterReport(process="p1")
    await world.answers(9, ServerRefusedConnection("no table yet"))
    assert (await world.report()).problem == "no table yet"
    await world.answers(9)
    assert await world.report() == WriterReport("d1", "p1", writes=1)
    await world.answers(2, ServerRefusedConnection("lost\nmore"))
    await world.answers(1)
    assert await world.report() == WriterReport("d1", "p1", 2, 1, 3.0, problem="lost")
    await until(lambda: world.is_waiting)
    world.now_s += 4
    assert (await world.report(COUNT)).pause_s == 4.0, "a wait that still lasts"
    world.rows.remove(2)
    world.is_readable = False
    await world.answers(0)
    unread = await until(lambda: world.report(COUNT), holds=lambda r: "read back" in r.problem)
    assert unread.rows_lost is None
    world.is_readable, world.now_s = True, world.now_s + 30
    last = await until(lambda: world.report(COUNT), holds=lambda r: r.rows_lost is not None)
    assert (last.writes, last.rows_lost, last.pause_s) == (3, 1, 4.0)


async def test_a_stored_row_without_an_acknowledgement_does_not_hide_a_lost_one(
    world: World,
) -> None:
    await world.report()
    await world.answers(0)
    await world.answers(0, ServerRefusedConnection("the answer was lost"))
    await until(lambda: world.is_waiting)
    await world.report(COUNT)
    world.rows = {2}
    await world.answers(0)
    last = await until(lambda: world.report(COUNT), holds=lambda r: r.rows_lost is not None)
    assert (last.writes, last.rows_lost) == (2, 1)
    await world.report(WriterOrders())
    assert world.rows == {2, 3}, "the rest shows which row was lost"


async def test_it_stops_and_cleans_up_at_the_deadline_and_does_not_begin_again(
    world: World,
) -> None:
    await world.report()
    await world.answers(59)
    assert (await world.report(None)).writes == 1
    world.now_s += 1
    assert await world.report(None) == WriterReport(process="p1")
    assert (world.rows, world.is_closed) == (set(), True)
    await world.report()
    late = await world.report(COUNT)
    assert (late.rows_lost, late.problem) == (None, "its writer did not run during the whole drill")


async def test_a_proxy_that_starts_during_the_count_claims_nothing(world: World) -> None:
    await world.report(COUNT)
    assert "did not run" in (await world.report(COUNT)).problem


async def test_its_own_trouble_is_only_reported(world: World) -> None:
    world.refusal = ProxySettingsWrong("not served")
    await world.report(replace(WRITE, drill="d0"))
    world.refusal = None
    assert (await world.report()).problem == "not served"
    with capture_logs():
        await world.answers(0, ZeroDivisionError())
        await until(world.report, holds=lambda seen: "internal error" in seen.problem)


async def test_the_website_is_asked_at_each_entry_and_a_dead_one_is_passed_over(
    world: World,
) -> None:
    status, asked = [404], list[str]()

    async def page(request: web.Request) -> web.Response:
        asked.append(request.host)
        return web.Response(status=status[0])

    app, tls = web.Application(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    app.router.add_get("/", page)
    trustme.CA().issue_cert("shop.test").configure_cert(tls)
    server = TestServer(app, host="127.0.0.1", scheme="https")
    await server.start_server(ssl=tls)
    # Only the second address listens.
    machines = tuple(EntryMachine(each, each, (each,)) for each in ("127.0.0.2", "127.0.0.1"))
    world.visit = SiteVisitor(EntrySite(("shop.test",), machines, https_port=server.port or 0)).request_front_page
    try:
        assert [await world.visit(), await world.visit()] == ["", ""]
        assert asked == ["shop.test"] * 2
        status[0] = 503
        seen = await until(world.report, holds=lambda seen: seen.web_failed)
        assert (seen.web_requests, seen.problem) == (
            seen.web_failed,
            "the website: HTTP 503 at 127.0.0.1",
        )
        await world.report(WriterOrders())
    finally:
        await server.close()
    assert await world.visit() == "no entry answers"


def test_the_writer_is_no_customer() -> None:
    stats = {"pools": [{"database": "flightmode_drills"}], "logins": {"failed": []}}
    assert sample_from_stats(stats, 0.0).pools == ()


def test_it_connects_where_the_proxy_admits_it() -> None:
    def address(table: str) -> dict[str, object]:
        config = parse_config(f"{TOML}\n[proxy]\n{table}\n", base=Path("/etc"))
        return writer_address(config.proxy, config)

    assert address("") == {"host": "127.0.0.1", "port": 6432}
    assert address('proxy_protocol = true\nsocket_dir = "/run/x"')["host"] == "/run/x"
    assert address("databases = {flightmode_drills = {}}")
    for table, words in (("proxy_protocol = true", "socket_dir"), ("databases.a = {}", "add")):
        with pytest.raises(ProxySettingsWrong, match=words):
            address(table)


async def test_a_half_broken_website_is_one_long_pause_and_delays_the_count(world: World) -> None:
    pages = iter([*["HTTP 500", ""] * 20, *[""] * 99])

    async def visit() -> str:
        world.now_s += 1
        writer.stop_and_count_rows()
        return next(pages)

    writer = DrillWriter(world, visit, lambda: world.now_s)
    world.outcomes.put_nowait(None)
    await writer.run()
    assert (writer.build_report().web_pause_s, writer.build_report().rows_lost) == (43, 0)
