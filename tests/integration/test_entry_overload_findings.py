"""From a real scheduler behind a real HAProxy to the findings of `status`."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

from chaos.entries import DOMAIN
from flightmode.model.monitoring.status import Status
from flightmode.model.web import scheduler
from flightmode.model.web.entry import EntryReport, EntryRequests, MachineDrain
from flightmode.operations.clients.https import HttpStream
from flightmode.parts.entry.haproxy.rules import overload
from flightmode.parts.entry.haproxy.scheduler_watch import SILENT_S
from tests.integration.entry_bed import Bed, bed_of, controller_of
from tests.unit.health.sites import SHOP
from tests.wait import until

pytestmark = pytest.mark.slow


async def wait_for_scheduler(bed: Bed, machine: str) -> None:
    """Wait until that entry's requests pass a scheduler."""

    async def count_scheduled() -> int:
        await bed.ask(machine)
        reports = [await controller.reconcile_once() for controller in bed.controllers.values()]
        return sum(report.scheduler.requests for report in reports if report.scheduler)

    await until(count_scheduled, "a request has passed a scheduler")


@asynccontextmanager
async def overloading(bed: Bed, choose: Callable[[int], tuple[str, str]]) -> AsyncIterator[None]:
    """Send 50 requests a second, each with a path and an address.  `/wait` is answered five times a second."""

    async def visit(path: str, address: str) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(2.5):
                await bed.ask("web1", path, headers={"X-Forwarded-For": address})

    async def send() -> None:
        for number in itertools.count():
            group.create_task(visit(*choose(number)))
            if number % 10 == 0:
                bed.apps["web1"].release.set()
                bed.apps["web1"].release.clear()
            await asyncio.sleep(0.02)

    async with asyncio.TaskGroup() as group:
        sender = group.create_task(send())
        yield
        sender.cancel()


def build_status(report: EntryReport) -> Status:
    return SHOP.reports("web1", scheduler=report.scheduler).status()


async def test_a_crowd_is_an_alarm_that_gives_the_capacity(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "_QUEUED_S", 3.0)
    async with bed_of(tmp_path, 1, app_threads=2, trusted_proxies=("127.0.0.0/8",)) as bed:
        await wait_for_scheduler(bed, "web1")
        async with overloading(bed, lambda number: (f"/wait?{'abcd'[number % 4]}=1", f"203.0.113.{number % 250}")):
            report = await until(
                bed.controllers["web1"].reconcile_once,
                "customers are hurt",
                holds=lambda report: build_status(report).customers == "hurt",
            )
    [finding] = build_status(report).findings
    assert finding.code == "FM763"
    assert "The cause is growth" in finding.what
    assert "capacity is 2 requests at once" in finding.what
    assert report.scheduler is not None
    assert 2 < report.scheduler.answers_per_s < 15
    assert report.failed == 0
    assert [app.is_up for app in report.apps] == [True]


async def test_a_script_beside_served_customers_is_a_notice(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(overload, "_QUEUED_S", 3.0)
    async with bed_of(tmp_path, 1, app_threads=3, trusted_proxies=("127.0.0.0/8",)) as bed:
        await wait_for_scheduler(bed, "web1")
        async with overloading(
            bed, lambda number: ("/wait", "2001:db8::7") if number % 4 else ("/", f"203.0.113.{number % 250}")
        ):
            report = await until(
                bed.controllers["web1"].reconcile_once,
                "the scheduler reports a strain",
                holds=lambda report: report.scheduler is not None and report.scheduler.strained_s > 0,
            )
    status = build_status(report)
    assert status.customers == "served"
    assert status.entry is not None
    assert "the client 2001:db8::/64 had" in status.entry.overload
    assert "the page GET /wait had" in status.entry.overload


@pytest.mark.parametrize("serving", ["web1", "web2"])
async def test_a_refusal_counts_once_and_not_against_the_application(tmp_path: Path, serving: str) -> None:
    async with bed_of(tmp_path, 2, timeout_s=2.0) as bed:
        await bed.until_up("web1", "web1", "web2")
        if serving != "web1":
            await bed.order("web1", EntryRequests((MachineDrain("web1", app_only=True),)))
        await wait_for_scheduler(bed, "web1")
        assert (await bed.ask("web1", "/error")).status == 500
        socket_path = f"{bed.entries[serving].settings.run_dir}/{scheduler.SOCKET}"
        with closing(HttpStream(*await asyncio.open_unix_connection(socket_path))) as stream:
            await stream.send_request("GET", "/", [("Host", "scheduler"), (scheduler.HEADER, "hold 15000")])
        answers = await asyncio.gather(*(bed.ask("web1", "/", method) for method in ("GET", "POST") * 3))
        reports = {machine: await controller.reconcile_once() for machine, controller in bed.controllers.items()}
    assert {answer.status for answer in answers} == {503}
    assert not any(name.lower().startswith("x-flightmode") for answer in answers for name in answer.headers)
    refused = {machine: report.scheduler and report.scheduler.refused for machine, report in reports.items()}
    assert refused == {"web1": 0, "web2": 0, serving: 6}
    assert [report.failed for report in reports.values()] == [1, 0]
    pages = [page for report in reports.values() if report.answers for page in report.answers.pages]
    assert sum(machine.minute.errors for page in pages for machine in page.machines) == 1
    assert all(app.is_up for app in reports["web1"].apps)


@pytest.mark.parametrize("serving", ["web1", "web2"])
async def test_an_abandoned_get_counts_once_and_does_not_run_but_a_post_runs(tmp_path: Path, serving: str) -> None:
    async with bed_of(tmp_path, 2, app_threads=1) as bed:
        await bed.until_up("web1", "web1", "web2")
        if serving != "web1":
            await bed.order("web1", EntryRequests((MachineDrain("web1", app_only=True),)))
        await wait_for_scheduler(bed, "web1")
        app = bed.apps[serving]
        blocker = asyncio.create_task(bed.ask("web1", "/wait"))
        await until(lambda: ("GET", "/wait") in app.seen, "the only thread is taken")
        address = (bed.entries["web1"].address, bed.entries.site.https_port)
        with ExitStack() as clients:
            for method in ("GET", "POST"):
                _, writer = await asyncio.open_connection(*address, ssl=bed.trust, server_hostname=DOMAIN)
                clients.enter_context(closing(writer))
                writer.write(f"{method} /left HTTP/1.1\r\nHost: {DOMAIN}\r\nContent-Length: 0\r\n\r\n".encode())
            await until(
                bed.controllers[serving].reconcile_once,
                "both requests are late",
                holds=lambda report: report.scheduler is not None and report.scheduler.late >= 2,
            )
        await until(
            bed.controllers[serving].reconcile_once,
            "the GET has left the queue",
            holds=lambda report: (
                (report.scheduler and (report.scheduler.abandoned, report.scheduler.waiting)) == (1, 1)
            ),
        )
        app.release.set()
        await blocker
        await until(lambda: ("POST", "/left") in app.seen, "the POST has run")
        report = await bed.controllers["web1"].reconcile_once()
    assert ("GET", "/left") not in app.seen
    assert report.failed == 0
    assert report.answers is not None
    assert not any(machine.minute.errors for page in report.answers.pages for machine in page.machines)
    assert all(state.is_up for state in report.apps)


async def test_a_scheduler_that_stays_away_is_a_problem_while_customers_are_served(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1) as bed:
        await wait_for_scheduler(bed, "web1")
        now_s = 0.0
        controller = controller_of(bed.entries["web1"], lambda: now_s)
        bed.entries["web1"].stop_scheduler()
        assert (await controller.reconcile_once()).problem == ""
        now_s += SILENT_S
        assert "not protected from overload" in (await controller.reconcile_once()).problem
        assert (await bed.ask("web1")).status == 200
        await asyncio.to_thread(bed.entries["web1"].start_scheduler)
        await until(controller.reconcile_once, "the problem has ended", holds=lambda report: not report.problem)
