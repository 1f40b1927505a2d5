"""How the controller reads a scheduler's report, and when its silence is a problem."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from tempfile import TemporaryDirectory

import pytest

from flightmode.model.web.entry import EntrySite
from flightmode.model.web.entry_controller_settings import EntrySettings
from flightmode.model.web.scheduler import SOCKET
from flightmode.parts.entry.haproxy.scheduler_watch import SILENT_S, SchedulerWatch, mask_page

REPORT = {
    "window_s": 60.0,
    "limit": 24,
    "page": {"name": "GET /invite/me@example.org", "requests": 9, "percent": 93, "hurt": 5},
    "client": {"name": "203.0.113.7", "requests": 9, "percent": 91, "hurt": 5},
}


def respond(body: str, status: int = 200) -> bytes:
    return f"HTTP/1.1 {status} -\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode()


@pytest.fixture
def settings() -> Iterator[EntrySettings]:
    # The path of a socket must be short.
    with TemporaryDirectory() as run_dir:
        yield EntrySettings("web1", EntrySite((), (), has_scheduler=True), (), run_dir=run_dir)


@asynccontextmanager
async def answering(settings: EntrySettings, response: bytes) -> AsyncIterator[None]:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            assert b"X-Forwarded-Scheduler: report" in await reader.readuntil(b"\r\n\r\n")
            writer.write(response)
            await reader.read()

    async with await asyncio.start_unix_server(answer, f"{settings.run_dir}/{SOCKET}"):
        yield


@pytest.mark.parametrize(("has_access_log", "client"), [(True, "203.0.113.7"), (False, "(address hidden)")])
async def test_a_report_keeps_no_more_than_the_access_log(
    settings: EntrySettings, has_access_log: bool, client: str
) -> None:
    settings = replace(settings, site=replace(settings.site, has_access_log=has_access_log))
    async with answering(settings, respond(json.dumps(REPORT))):
        report, problems = await SchedulerWatch(lambda: 0.0).read_report(settings)
    assert report is not None
    assert (report.limit, problems) == (24, [])
    assert [heavy and heavy.name for heavy in (report.page, report.client)] == ["GET /invite/*", client]


@pytest.mark.parametrize("response", [b"", b"nonsense\r\n\r\n", respond("[]"), respond("{"), respond("{}", 503)])
async def test_a_hung_or_confused_scheduler_gives_no_report(settings: EntrySettings, response: bytes) -> None:
    async with answering(settings, response):
        assert await SchedulerWatch(lambda: 0.0).read_report(settings) == (None, [])


async def test_a_restart_is_no_problem_but_a_long_silence_is(settings: EntrySettings) -> None:
    now_s = 0.0
    watch = SchedulerWatch(lambda: now_s)
    for _ in range(2):
        async with answering(settings, respond(json.dumps(REPORT))):
            answer = await watch.read_report(settings)
        now_s += 3600
        assert await watch.read_report(settings) == answer
        now_s += SILENT_S - 1
        assert await watch.read_report(settings) == answer
    now_s += 1
    report, [problem] = await watch.read_report(settings)
    assert report is None
    assert problem.startswith("flightmode-scheduler.service does not answer")
    assert await watch.read_report(replace(settings, site=EntrySite((), ()))) == (None, [])


@pytest.mark.parametrize(
    ("name", "masked"),
    [
        ("GET /archive/*/pdf?page&q", "GET /archive/*/pdf?page&q"),
        ("GET /reset/abcdefghijklmnoP?abcdefghijklmnoP&q", "GET /reset/*?*&q"),
        ("GET /a;jsessionid=secret", "GET /a"),
        ("G\x1bT /<b> \u202e", "G%1BT /%3Cb%3E%20%E2%80%AE"),
        ("GET " + "/a" * 500, "GET " + "/a" * 38),
        ("*", "*"),
    ],
)
def test_a_page_s_name_is_masked_as_a_logged_path_is(name: str, masked: str) -> None:
    assert mask_page(name) == masked
