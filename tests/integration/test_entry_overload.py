"""Real entries keep threads of a real gunicorn free for ordinary customers."""

import asyncio
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from flightmode.model.web.entry import EntryRequests, MachineDrain
from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.rules.config import CUSTOMERS
from flightmode.parts.entry.haproxy.rules.lanes import HEAVY_LANE, LATE_COUNTER, SITE_TABLE
from flightmode.parts.entry.haproxy.rules.stats import count_active_requests
from tests.integration.entry_bed import Answer, Bed, bed_of
from tests.integration.wsgi_servers import is_listening, run_server
from tests.wait import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

PROJECT = """
import glob, json, os, tempfile, time
from contextlib import nullcontext

def application(environ, start_response):
    path, machine = environ["PATH_INFO"], environ["SERVER_NAME"]
    if path.startswith("/held"):
        with open("held", "a") as log:
            print(machine, file=log)
        while not os.path.exists("go"):
            time.sleep(0.05)
    if path == "/crowded":
        # Each heavy request of this machine slows this page down, as one that computes does.
        time.sleep(0.05 * (1 + len(glob.glob(f"crowding-{machine}-*"))))
        with open("held", "a") as log:
            print(machine, file=log)
    mark = tempfile.NamedTemporaryFile(prefix=f"crowding-{machine}-", dir=".") if path == "/crowding" else nullcontext()
    with mark:
        time.sleep(float(environ["QUERY_STRING"] or 0))
    start_response("200 OK", [])
    return [json.dumps({"app": machine}).encode()]
"""


@asynccontextmanager
async def start_site(room: Path, threads: int = 25, **site: Any) -> AsyncIterator[Bed]:
    """Start two machines with two workers each.  The test is their trusted proxy, so it can name its clients."""
    (room / "site_wsgi.py").write_text(PROJECT)
    (room / "held").touch()
    site = {"app_threads": 2 * threads, "trusted_proxies": ("127.0.0.0/8",)} | site
    async with (
        bed_of(room, 2, None, **site) as bed,
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session,
    ):
        bed.session = session
        with ExitStack() as stack:
            for entry in bed.entries:
                await bed.apps[entry.name].stop()
                command = f"-m gunicorn site_wsgi --workers 2 --threads {threads} --bind {entry.address}:18000"
                stack.enter_context(run_server([sys.executable, *command.split()], room))
            await until(lambda: all(is_listening(entry, 18000) for entry in bed.entries))
            for entry in bed.entries:
                await until(partial(bed.ask, entry.name, "/health"), holds=lambda reply: reply.status == 200)
                await bed.until_up(entry.name, "web1", "web2")
                # An entry knows a quick page by its last answer.
                await send(bed, "/page", 0, entry.name)
            yield bed


def send(bed: Bed, path: str, client: int, machine: str = "web1", **headers: str) -> asyncio.Task[Answer]:
    headers["X-Forwarded-For"] = f"198.18.{client // 256}.{client % 256}"
    return asyncio.create_task(bed.ask(machine, path, headers=headers))


def list_held(room: Path) -> list[str]:
    """Return the machine of each request that has begun to hold a thread."""
    return (room / "held").read_text().split()


async def until_open(bed: Bed, count: int) -> None:
    async def count_open() -> int:
        workers = [await HaproxyMaster(Path(entry.settings.run_dir)).read_worker_stats() for entry in bed.entries]
        return sum(count_active_requests(of_entry, CUSTOMERS) for of_entry in workers)

    await until(count_open, f"{count} requests are open", holds=lambda open_now: open_now == count)


def spell(number: int) -> str:
    return "".join(chr(ord("a") + int(digit)) for digit in str(number))


FLOODS: dict[str, Callable[[int], tuple[str, int, str]]] = {
    "one client on many pages": lambda number: (f"/held/{spell(number)}", 1, "web1"),
    "many clients on one page": lambda number: (f"/held/{number}/pdf", number, "web1"),
    "many clients on many pages": lambda number: (f"/held/{spell(number)}/all", number, "web1"),
    "through both entries": lambda number: ("/held", 1, f"web{number % 2 + 1}"),
}


@pytest.mark.parametrize("flood", FLOODS)
async def test_ordinary_customers_are_served_during_a_flood(tmp_path: Path, flood: str) -> None:
    async with start_site(tmp_path) as bed:
        heavy = [send(bed, *FLOODS[flood](number)) for number in range(200)]
        await until_open(bed, 200)
        await until(lambda: len(set(list_held(tmp_path))) == 2, "both machines work on the flood")
        ordinary = [send(bed, "/page?0.02", 1000 + number) for number in range(64)]
        served, _ = await asyncio.wait([*ordinary, send(bed, "/health", 1)], timeout=3)
        held = list_held(tmp_path)
        (tmp_path / "go").touch()
        answers = await asyncio.gather(*heavy, *ordinary)
        assert len(served) == 65
        assert max(map(held.count, held)) < 25
        assert {answer.status for answer in answers} == {200}


async def test_a_quick_page_that_begins_to_hang_takes_the_heavy_lane(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        (tmp_path / "go").touch()
        await send(bed, "/held", 1)
        (tmp_path / "go").unlink()
        payments = []
        for number in range(70):
            payments.append(send(bed, "/held", number))
            await asyncio.sleep(0.1)
        held = list_held(tmp_path)
        (tmp_path / "go").touch()
        assert {answer.status for answer in await asyncio.gather(*payments)} == {200}
        assert max(map(held.count, held)) < 40


async def test_with_two_synchronous_workers_the_other_machine_serves(tmp_path: Path) -> None:
    async with start_site(tmp_path, threads=1) as bed:
        heavy = [send(bed, "/held", 1) for _ in range(50)]
        await until_open(bed, 50)
        ordinary = [send(bed, "/page?0.02", 1000 + number) for number in range(20)]
        served, _ = await asyncio.wait(ordinary, timeout=3)
        (tmp_path / "go").touch()
        await asyncio.gather(*heavy, *ordinary)
        # The flood's first request passed the lanes and holds web1's second worker, where two may wait.
        assert len(served) >= 18


async def test_a_request_that_has_waited_too_long_is_refused(tmp_path: Path) -> None:
    async with start_site(tmp_path, timeout_s=3) as bed:
        answers = await asyncio.gather(*(send(bed, "/page?2", 1) for _ in range(150)))
        refused = [answer for answer in answers if answer.status != 200]
        assert {(answer.status, answer.headers["Retry-After"]) for answer in refused} == {(503, "30")}


async def test_event_streams_take_no_lane(tmp_path: Path) -> None:
    async with start_site(tmp_path, threads=50, app_threads=10) as bed:
        streams = [send(bed, "/held", 1, Accept="text/event-stream") for _ in range(40)]
        await until(lambda: len(list_held(tmp_path)) == 40, "all streams run")
        (tmp_path / "go").touch()
        assert {answer.app for answer in await asyncio.gather(*streams)} == {bed.entries["web1"].address}


@pytest.mark.parametrize("headers", [{"Accept": "text/event-stream"}, {"Upgrade": "websocket"}], ids=str)
async def test_asking_a_slow_page_for_a_stream_does_not_avoid_the_lanes(
    tmp_path: Path, headers: dict[str, str]
) -> None:
    async with start_site(tmp_path) as bed:
        (tmp_path / "go").touch()
        await send(bed, "/held?1.1", 1, **headers)
        (tmp_path / "go").unlink()
        flood = [send(bed, "/held", 1, **headers) for _ in range(100)]
        await until_open(bed, 100)
        report = await bed.controllers["web1"].reconcile_once()
        (tmp_path / "go").touch()
        await asyncio.gather(*flood)
        assert max(app.under_way for app in report.apps) < 25


async def test_a_drain_holds_for_the_lanes_and_counts_their_requests(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        await bed.order("web1", EntryRequests((MachineDrain("web1", app_only=True),)))
        heavy = [send(bed, "/held", 1) for _ in range(60)]
        await until_open(bed, 60)
        report = await bed.controllers["web1"].reconcile_once()
        (tmp_path / "go").touch()
        assert {answer.app for answer in await asyncio.gather(*heavy)} == {bed.entries["web2"].address}
        assert [app.under_way for app in report.apps] == [0, 5 + 10]


async def test_a_single_hot_page_gets_all_threads(tmp_path: Path) -> None:
    async with start_site(tmp_path, threads=5) as bed:
        ends_s = time.monotonic() + 5

        async def count_answers(machine: str) -> int:
            count = 0
            while time.monotonic() < ends_s:
                assert (await send(bed, "/page?0.2", 1, machine)).status == 200
                count += time.monotonic() < ends_s
            return count

        counts = await asyncio.gather(*(count_answers(machine) for machine in ("web1", "web2") * 30))
        # All 20 threads can give 500 answers, and the heavy lane alone 150.
        assert sum(counts) > 350


@asynccontextmanager
async def keep_asking(bed: Bed, path: str, clients: range) -> AsyncIterator[None]:
    """During the block, each client has one request open at one of the entries.  All must succeed."""
    stop = asyncio.Event()

    async def ask(client: int) -> None:
        while not stop.is_set():
            assert (await send(bed, path, client, f"web{client % 2 + 1}")).status == 200

    tasks = [asyncio.create_task(ask(client)) for client in clients]
    try:
        yield
    finally:
        stop.set()
        await asyncio.gather(*tasks)


@asynccontextmanager
async def keep_limits(bed: Bed) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        keepers = [group.create_task(controller.heavy_limit.run()) for controller in bed.controllers.values()]
        yield
        for keeper in keepers:
            keeper.cancel()


async def count_running(bed: Bed) -> list[int]:
    """Return the requests that each machine's application has, from whichever entry."""
    reports = [await controller.reconcile_once() for controller in bed.controllers.values()]
    return [app.under_way for report in reports for app in report.apps if app.machine == report.machine]


async def read_limits(bed: Bed) -> set[int]:
    masters = [HaproxyMaster(Path(entry.settings.run_dir)) for entry in bed.entries]
    workers = [await master.read_backend_stats(HEAVY_LANE) for master in masters]
    return {row.limit for worker in workers for name, row in worker.rows.items() if name != HEAVY_LANE}


async def test_a_slow_page_that_is_alone_gets_all_threads_but_one(tmp_path: Path) -> None:
    async with (
        start_site(tmp_path, threads=25, app_threads=10) as bed,
        keep_limits(bed),
        keep_asking(bed, "/report?1.1", range(40)),
    ):
        await until(partial(count_running, bed), "nine threads work", holds=lambda running: running == [9, 9])
        assert await read_limits(bed) == {8}


async def test_a_slow_page_that_delays_nobody_gets_more_threads_beside_other_pages(tmp_path: Path) -> None:
    async with (
        start_site(tmp_path, threads=25, app_threads=20) as bed,
        keep_limits(bed),
        keep_asking(bed, "/page?0.02", range(1000, 1002)),
        keep_asking(bed, "/report?1.1", range(60)),
    ):
        await until(partial(count_running, bed), "nearly all threads work", holds=lambda running: min(running) >= 18)


async def test_a_slow_page_that_delays_others_gets_fewer_threads(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed, keep_limits(bed), keep_asking(bed, "/crowded", range(1000, 1008)):
        await until(lambda: len(list_held(tmp_path)) > 16, "the entries know the page's usual time")
        async with keep_asking(bed, "/crowding?1.5", range(60)):
            await until(partial(read_limits, bed), "the limit has fallen", holds=lambda limits: max(limits) <= 5)
        await until(partial(read_limits, bed), "the limit is back", holds=lambda limits: limits == {10})


@pytest.mark.parametrize(("takes_s", "late_answers"), [(0, 0), (0.6, 0), (1.5, 1)])
async def test_only_an_answer_far_beyond_its_usual_time_is_late(
    tmp_path: Path, takes_s: float, late_answers: int
) -> None:
    async with start_site(tmp_path) as bed:
        master = HaproxyMaster(Path(bed.entries["web1"].settings.run_dir))
        for earlier_s in (0, 0.3, 0, 0, 0, 0, 0):
            await send(bed, f"/cart?{earlier_s}", 1000)
        heavy = [send(bed, "/held", 1) for _ in range(60)]
        await until_open(bed, 60)
        await send(bed, f"/cart?{takes_s}", 1000)
        worker = await master.read_backend_stats(HEAVY_LANE)
        counters = await master.read_table_counters(worker.pid, SITE_TABLE)
        (tmp_path / "go").touch()
        await asyncio.gather(*heavy)
        assert counters[LATE_COUNTER] == late_answers


async def test_a_page_that_was_slow_once_is_served_while_a_flood_fills_the_lane(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        await send(bed, "/page?1.1", 1000)
        heavy = [send(bed, "/held", 1) for _ in range(60)]
        await until_open(bed, 60)
        stalled = [send(bed, "/page?1.1", 1000 + number) for number in range(20)]
        await until_open(bed, 75)
        later = [send(bed, "/page", 2000 + number) for number in range(3)]
        served, _ = await asyncio.wait(later, timeout=3)
        (tmp_path / "go").touch()
        await asyncio.gather(*heavy, *stalled, *later)
        assert len(served) == 3


@pytest.mark.parametrize("entries", [1, 2])
async def test_the_refusals_of_the_heavy_lane_are_no_failed_requests(tmp_path: Path, entries: int) -> None:
    async with start_site(tmp_path, timeout_s=3) as bed:
        controller = bed.controllers["web1"]
        before = await controller.reconcile_once()
        flood = [send(bed, "/page?1.2", 1, f"web{number % entries + 1}") for number in range(300 * entries)]
        await until(controller.reconcile_once, "the lane has a queue", holds=lambda report: report.queued_s > 0)
        ordinary = await asyncio.gather(*(send(bed, "/other", 1000 + number) for number in range(5)))
        statuses = [answer.status for answer in await asyncio.gather(*flood)][::entries]
        report = await controller.reconcile_once()
        assert {answer.status for answer in ordinary} == {200}
        assert report.served_ordinary >= before.served_ordinary + 5
        assert report.refused > 100
        assert report.refused + report.failed == sum(status >= 500 for status in statuses)
        assert report.failed < report.requests / 4


async def test_requests_wait_through_a_failover_that_fails_the_quick_health_check(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, app_threads=10) as bed:
        await bed.until_up("web1", "web1", "web2")
        for app in bed.apps.values():
            app.is_busy = True
        waiting = [asyncio.create_task(bed.ask("web1", "/wait", "POST", data=b"order")) for _ in range(40)]
        await bed.until_up("web1", "web2")
        waiting += [asyncio.create_task(bed.ask("web1", "/wait", "POST", data=b"order")) for _ in range(40)]
        await until_open(bed, 80)
        for app in bed.apps.values():
            app.release.set()
        assert {answer.status for answer in await asyncio.gather(*waiting)} == {200}
        assert sum(len(app.seen) for app in bed.apps.values()) == 80


async def test_heavy_requests_go_to_the_other_machine_when_the_application_dies(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, app_threads=10) as bed:
        await bed.until_up("web1", "web1", "web2")
        await bed.apps["web1"].stop()
        waiting = [asyncio.create_task(bed.ask("web1", "/wait", "POST", data=b"order")) for _ in range(20)]
        await until(lambda: len(bed.apps["web2"].seen) >= 4, "the other machine has its share")
        await until_open(bed, 20)
        bed.apps["web2"].release.set()
        assert {answer.app for answer in await asyncio.gather(*waiting)} == {"web2"}


async def test_a_lane_prefers_the_other_machine_while_the_application_hangs(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, app_threads=10) as bed:
        await bed.until_up("web1", "web1", "web2")
        bed.apps["web1"].is_busy = True
        await bed.until_up("web1", "web2")
        # The first request takes no lane, and the others fit into one machine's heavy lane.
        waiting = [asyncio.create_task(bed.ask("web1", "/wait", "POST", data=b"order")) for _ in range(4)]
        await until_open(bed, 4)
        for app in bed.apps.values():
            app.release.set()
        assert {answer.app for answer in await asyncio.gather(*waiting)} == {"web2"}
