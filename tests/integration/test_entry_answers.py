"""Real entries count what each machine's application answers to customers."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from flightmode.model.web.entry import EntryRequests, MachineDrain, MaintenanceMode
from flightmode.model.web.page_answers import DURATIONS_MS, PageAnswers
from tests.integration.entry_bed import Bed, bed_of, controller_of
from tests.wait import until

pytestmark = pytest.mark.timeout(60)


async def read_pages(bed: Bed, entry: str) -> tuple[PageAnswers, ...]:
    answers = (await bed.controllers[entry].reconcile_once()).answers
    assert answers is not None
    return answers.pages


async def count_answers(bed: Bed, entry: str) -> dict[str, int]:
    counts = Counter[str]()
    for row in (row for page in await read_pages(bed, entry) for row in page.machines):
        counts.update({f"{row.machine} good": row.minute.good, f"{row.machine} errors": row.minute.errors})
    return dict(+counts)


async def stream_body() -> AsyncIterator[bytes]:
    yield b"of unknown length"


@pytest.mark.slow
@pytest.mark.parametrize("app_threads", [0, 4])
async def test_each_answer_counts_once_for_its_machine(tmp_path: Path, app_threads: int) -> None:
    site = {"static": ("/static/",), "has_access_log": False, "timeout_s": 1.0, "app_threads": app_threads}
    async with bed_of(tmp_path, 2, None, **site) as bed:
        one, two = bed.apps
        await bed.until_up(one, one, two)
        await bed.until_up(two, one, two)
        await bed.ask(one, "/static/app.css")
        await bed.ask(one, "/health")
        await bed.ask(one, "/error", headers={"User-Agent": "Flightmode-probe"})
        assert await count_answers(bed, one) == {}

        answers = [await bed.ask(one, path) for path in ("/orders/1", "/orders/22", "/error", "/gateway", "/wait")]
        answers.append(await bed.ask(one, "/fatal", "POST"))
        assert [answer.status for answer in answers] == [200, 200, 500, 502, 504, 502]
        assert not [name for answer in answers for name in answer.headers if "flightmode" in name.lower()]
        assert await count_answers(bed, one) == {f"{one} good": 2, f"{one} errors": 4}
        assert len(await read_pages(bed, one)) == 5

        drains = (MachineDrain(one, app_only=True),)
        await bed.order(one, EntryRequests(drains))
        for path in ("/", "/error", "/static/app.css"):
            await bed.ask(one, path)
        expected = {f"{one} good": 2, f"{one} errors": 4, f"{two} good": 1, f"{two} errors": 1}
        assert await count_answers(bed, one) == expected
        assert await count_answers(bed, two) == {}

        await bed.order(one, EntryRequests(maintenance=MaintenanceMode()))
        refusal = await bed.ask(one)
        assert refusal.status == 503
        assert not [name for name in refusal.headers if "flightmode" in name.lower()]
        assert await count_answers(bed, one) == expected


@pytest.mark.slow
async def test_clients_are_told_apart_across_a_reload_and_a_restart(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, trusted_proxies=("127.0.0.0/8",)) as bed:
        (one,) = bed.apps
        await bed.until_up(one, one)
        for number in range(20):
            await bed.ask(one, "/", headers={"X-Forwarded-For": f"203.0.113.{number}"})
            await bed.ask(one, "/error", headers={"X-Forwarded-For": f"2001:db8::{number}"})
        minutes = [page.machines[0].minute for page in await read_pages(bed, one)]
        assert max(minute.served_groups.bit_count() for minute in minutes) >= 10
        assert max(minute.failed_groups.bit_count() for minute in minutes) == 1

        # A worker from before the reload would end with its next answer, and take that count with it.
        await bed.ask(one, headers={"Connection": "close"})
        bed.ship(one, retry_after_s=7)
        await bed.until_up(one, one)
        await bed.ask(one)
        await bed.ask(one, "/upload", "POST", data=stream_body())
        assert await count_answers(bed, one) == {f"{one} good": 23, f"{one} errors": 20}

        bed.controllers[one] = controller_of(bed.entries[one])
        assert await count_answers(bed, one) == {}
        await bed.ask(one)
        assert await count_answers(bed, one) == {f"{one} good": 1}


@pytest.mark.slow_but_first
@pytest.mark.parametrize("method", ["GET", "POST"])
async def test_a_good_answer_counts_for_each_duration_that_it_has_reached(tmp_path: Path, method: str) -> None:
    async with bed_of(tmp_path, 1) as bed:
        (one,) = bed.apps
        await bed.until_up(one, one)
        began_s = time.monotonic()
        answer = asyncio.create_task(bed.ask(one, "/wait", method))
        await until(lambda: bed.apps[one].waiting, "the application has the request")
        asyncio.get_running_loop().call_later(0.45, bed.apps[one].release.set)
        assert (await answer).status == 200
        took_ms = 1000 * (time.monotonic() - began_s)
        (page,) = await read_pages(bed, one)
        slow = page.machines[0].minute.slow
        assert 3 <= len(slow.counts) <= sum(duration_ms <= took_ms for duration_ms in DURATIONS_MS)
        assert (set(slow.counts), set(slow.slices)) == ({1}, {1})
