"""A request that skips the router keeps the promises for which the router exists."""

import asyncio
from pathlib import Path

import psutil
import pytest

from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.rules.config import APPS, DIRECT_CUSTOMERS
from tests.integration.entry_bed import Bed, bed_of
from tests.integration.entry_setup import WEB1_DRAINED
from tests.wait import until

pytestmark = pytest.mark.timeout(60)


async def count_answers(bed: Bed, backend: str) -> int:
    workers = await HaproxyMaster(Path(bed.entries["web1"].settings.run_dir)).read_worker_stats()
    return workers.current.rows[backend].answered


async def test_only_a_safe_request_skips_the_router_and_its_retry_does_not(tmp_path: Path) -> None:
    """All requests share one connection, on which HAProxy by itself would close without an answer."""
    async with bed_of(tmp_path, 1, has_scheduler=True) as bed:
        await bed.until_up("web1", "web1")
        seen = bed.apps["web1"].seen
        for method, path, body, status, runs, routed in (
            ("GET", "/", None, 200, 1, 0),
            ("HEAD", "/", None, 200, 1, 0),
            ("GET", "/gateway", None, 502, 1, 0),
            ("GET", "/crash", None, 200, 2, 1),
            ("GET", "/fatal", None, 502, 2, 1),
            ("GET", "/", b"query", 200, 1, 1),
            ("POST", "/fatal", None, 502, 1, 1),
            ("DELETE", "/fatal", None, 502, 1, 1),
        ):
            seen.clear()
            before = await count_answers(bed, APPS)
            answer = await bed.ask("web1", path, method, data=body)
            assert (answer.status, seen) == (status, [(method, path)] * runs)
            assert not [name for name in answer.headers if "flightmode" in name.lower()]
            assert await count_answers(bed, APPS) - before == routed, (method, path)


@pytest.mark.slow
async def test_a_request_whose_client_has_left_is_not_repeated(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, has_scheduler=True) as bed:
        await bed.until_up("web1", "web1")
        waiting = asyncio.create_task(bed.ask("web1", "/wait"))
        await until(lambda: bed.apps["web1"].seen)
        waiting.cancel()
        step = bed.controllers["web1"].reconcile_once
        report = await until(step, "the request has ended", holds=lambda report: report.under_way == 0)
        assert (bed.apps["web1"].seen, report.failed) == ([("GET", "/wait")], 0)
        assert await count_answers(bed, APPS) == 0


@pytest.mark.slow
async def test_a_page_that_hangs_gets_the_entrys_504_and_no_retry(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, has_scheduler=True, timeout_s=1.0) as bed:
        await bed.until_up("web1", "web1")
        answer = await bed.ask("web1", "/wait")
        assert (answer.status, bed.apps["web1"].seen) == (504, [("GET", "/wait")])
        assert b"Back soon" in answer.body
        assert (await count_answers(bed, DIRECT_CUSTOMERS), await count_answers(bed, APPS)) == (1, 0)


@pytest.mark.slow
async def test_a_drain_counts_such_a_request_and_reaches_those_of_an_old_worker(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 2, has_scheduler=True) as bed:
        await bed.until_up("web1", "web1", "web2")
        waiting = asyncio.create_task(bed.ask("web1", "/wait"))
        await until(lambda: bed.apps["web1"].seen)
        # This leaves an idle connection, which stays with the old worker.
        assert (await bed.ask("web1")).app == "web1"
        assert await count_answers(bed, DIRECT_CUSTOMERS) == 1

        bed.ship("web1", retry_after_s=7)
        await bed.until_up("web1", "web1", "web2")
        report = await bed.order("web1", WEB1_DRAINED)
        assert (report.under_way, report.apps[0].under_way) == (1, 1)
        answer = await bed.ask("web1")
        assert (answer.app, answer.headers["Connection"]) == ("web2", "close")
        bed.apps["web1"].release.set()
        assert (await waiting).app == "web1"


@pytest.mark.slow
async def test_a_reused_connection_keeps_no_replaced_scheduler_and_fails_no_request(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1, has_scheduler=True) as bed:
        entry = bed.entries["web1"]
        await bed.until_up("web1", "web1")
        assert (await bed.ask("web1")).app == "web1"
        assert entry.scheduler is not None
        (worker,) = psutil.Process(entry.scheduler.pid).children()
        entry.scheduler.terminate()
        await asyncio.to_thread(entry.scheduler.wait)
        await asyncio.to_thread(entry.start_scheduler)

        async def has_worker_ended() -> bool:
            assert (await bed.ask("web1")).app == "web1"
            try:
                return worker.status() == psutil.STATUS_ZOMBIE
            except psutil.NoSuchProcess:
                return True

        await until(has_worker_ended, "the old worker has ended")
        assert (await bed.ask("web1")).app == "web1"
        entry.stop_scheduler()
        assert (await bed.ask("web1")).app == "web1"
