"""Real entries keep threads of a real gunicorn free for ordinary customers, without knowing how many it has.

The simulator (`rust/scheduler/tests/simulation/`) has the many cases, and `./dev bench overload` the figures.
"""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

import aiohttp
import pytest

from tests.integration.entry_bed import Answer, Bed, bed_of
from tests.integration.scheduler_orders import read_report, until_scheduled
from tests.integration.wsgi_servers import is_listening, run_server
from tests.wait import until

pytestmark = [pytest.mark.slow, pytest.mark.timeout(120)]

PROJECT = """
import json, os, time

def application(environ, start_response):
    path, machine = environ["PATH_INFO"], environ["SERVER_NAME"]
    if path.startswith("/held"):
        while not os.path.exists("go"):
            time.sleep(0.05)
    time.sleep(float(environ["QUERY_STRING"] or 0))
    start_response("200 OK", [])
    return [json.dumps({"app": machine}).encode()]
"""


@asynccontextmanager
async def start_site(room: Path) -> AsyncIterator[Bed]:
    """Start two machines with 50 threads each.  The test is their trusted proxy, so it can name its clients."""
    (room / "site_wsgi.py").write_text(PROJECT)
    async with (
        bed_of(room, 2, trusted_proxies=("127.0.0.0/8",)) as bed,
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session,
    ):
        bed.session = session
        with ExitStack() as stack:
            for entry in bed.entries:
                await bed.apps[entry.name].stop()
                command = f"-m gunicorn site_wsgi --workers 2 --threads 25 --bind {entry.address}:18000"
                stack.enter_context(run_server([sys.executable, *command.split()], room))
            await until(lambda: all(is_listening(entry, 18000) for entry in bed.entries))
            for entry in bed.entries:
                await until(partial(bed.ask, entry.name, "/health"), holds=lambda reply: reply.status == 200)
                await bed.until_up(entry.name, "web1", "web2")
                await until_scheduled(bed, entry.name)
            yield bed


def send(bed: Bed, path: str, client: int, machine: str = "web1", **headers: str) -> asyncio.Task[Answer]:
    headers["X-Forwarded-For"] = f"198.18.{client // 256}.{client % 256}"
    return asyncio.create_task(bed.ask(machine, path, headers=headers))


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
        for number in range(20):
            await send(bed, "/page?0.02", 1000 + number)
        heavy = [send(bed, *FLOODS[flood](number)) for number in range(200)]
        await until(partial(read_report, bed, "web1"), "the flood waits", holds=lambda report: report["late"] > 20)
        ordinary = [send(bed, "/page?0.02", 1000 + number) for number in range(64)]
        served, _ = await asyncio.wait([*ordinary, send(bed, "/health", 1)], timeout=20)
        (tmp_path / "go").touch()
        answers = await asyncio.gather(*heavy, *ordinary)
        assert len(served) == 65
        assert {answer.status for answer in answers} == {200}


async def test_a_slow_page_that_is_alone_gets_most_threads(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed, asyncio.TaskGroup() as group:
        is_over = asyncio.Event()

        async def keep_asking(client: int) -> None:
            while not is_over.is_set():
                assert (await send(bed, "/report?1", client)).status == 200

        for client in range(60):
            group.create_task(keep_asking(client))
        await until(partial(read_report, bed, "web1"), "35 requests run", holds=lambda report: report["running"] >= 35)
        is_over.set()
