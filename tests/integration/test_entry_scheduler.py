"""A real scheduler behind a real HAProxy: what clients and the application see of it, also when it fails."""

import asyncio
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import aiohttp
import psutil
import pytest
from yarl import URL

from chaos.entries import DOMAIN
from flightmode.model.web import scheduler
from flightmode.model.web.entry import EntryRequests, MachineDrain
from flightmode.parts.entry.haproxy import request_hold
from flightmode.parts.entry.haproxy.master_socket import HaproxyMaster
from flightmode.parts.entry.haproxy.rules.config import LOCAL
from flightmode.remote.system_python import module_source_argv
from tests.integration.entry_bed import Answer, Bed, bed_of
from tests.integration.scheduler_orders import command, read_report, until_requests, until_scheduled
from tests.wait import WAIT_S, until

METHODS = ("GET", "POST")


@asynccontextmanager
async def start_site(room: Path, machines: int = 1, **site: Any) -> AsyncIterator[Bed]:
    async with (
        bed_of(room, machines, None, **site) as bed,
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session,
    ):
        bed.session = session
        await bed.until_up("web1", *bed.apps)
        await until_scheduled(bed)
        bed.apps["web1"].seen.clear()
        yield bed


def send(bed: Bed, path: str, method: str = "GET", **more: Any) -> asyncio.Task[Answer]:
    return asyncio.create_task(bed.ask("web1", path, method, **more))


def connect_as_browser(bed: Bed) -> dict[str, Any]:
    return {"ssl": bed.trust, "server_hostname": DOMAIN, "headers": {"Host": DOMAIN}}


def find_worker(bed: Bed) -> int:
    supervisor = bed.entries["web1"].scheduler
    assert supervisor is not None
    return int(Path(f"/proc/{supervisor.pid}/task/{supervisor.pid}/children").read_text())


def has_ended(pid: int) -> bool:
    try:
        return "\nState:\tZ" in Path(f"/proc/{pid}/status").read_text()
    except FileNotFoundError, ProcessLookupError:
        return True


def read_own_memory_kb(pid: int) -> int:
    return int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0])


def read_unread_bytes(pid: int, port: int) -> int:
    """Return what the kernel holds for that process's connection from this port."""
    rows = (line.split() for line in Path(f"/proc/{pid}/net/tcp").read_text().splitlines())
    [queues] = (row[4] for row in rows if row[1].endswith(f":{port:04X}") and row[3] == "01")
    return int(queues.partition(":")[2], 16)


async def count_connections_of_two_reads(bed: Bed) -> int:
    await bed.ask("web1")
    await bed.ask("web1")
    return len(set(bed.apps["web1"].connections[-2:]))


async def test_held_requests_start_when_the_hold_ends(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        await command(bed, "web1", "hold 15000")
        held = [send(bed, "/"), send(bed, "/order", "POST", data=b"order")]
        await until_requests(bed, running=0, waiting=2)
        assert (await bed.ask("web1", bed.entries.site.health_path)).status == 200
        assert bed.apps["web1"].seen == []
        await command(bed, "web1", "hold 0")
        assert [answer.status for answer in await asyncio.gather(*held)] == [200, 200]


async def change_hold(bed: Bed, machine: str, *words: str) -> str:
    run_dir = bed.entries[machine].settings.run_dir
    argv = [*module_source_argv(request_hold), str(run_dir), f"{run_dir}/hold", *words]
    return (await asyncio.to_thread(subprocess.check_output, argv, text=True)).strip()


@pytest.mark.slow
@pytest.mark.parametrize("is_drained", [False, True])
async def test_a_deploys_hold_outlasts_the_restart_of_every_application(tmp_path: Path, is_drained: bool) -> None:
    async with start_site(tmp_path, machines=2) as bed:
        if is_drained:
            await bed.order("web1", EntryRequests(drains=(MachineDrain("web1", app_only=True),)))
        await until_scheduled(bed, "web2")
        for machine, app in bed.apps.items():
            assert await change_hold(bed, machine, "hold", "1") == "0"
            await app.stop()

        async def is_down() -> bool:
            for machine in bed.apps:
                await change_hold(bed, machine, "renew")
            masters = (HaproxyMaster(Path(bed.entries[machine].settings.run_dir)) for machine in bed.apps)
            rows = [(await master.read_worker_stats()).current.rows[LOCAL] for master in masters]
            return all(row.status.startswith("DOWN") for row in rows)

        await until(is_down, "both entries have seen their application stop")
        held = [send(bed, "/"), send(bed, "/order", "POST", data=b"order")]
        holder = "web2" if is_drained else "web1"

        async def count_waiting() -> int:
            return (await read_report(bed, holder))["waiting"]

        await until(count_waiting, "both requests wait", equals=2)
        for machine, app in bed.apps.items():
            await app.start()
            await change_hold(bed, machine, "end")
            await change_hold(bed, machine, "renew")
        assert [answer.status for answer in await asyncio.gather(*held)] == [200, 200]
        assert (await bed.ask("web1")).status == 200


@pytest.mark.slow
async def test_a_deploys_pause_shows_the_maintenance_page_and_counts_the_running_requests(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        running = send(bed, "/wait")
        await until_requests(bed, running=1, waiting=0)
        assert await change_hold(bed, "web1", "pause", "0.1") == "1"
        assert (await bed.ask("web1")).status == 503
        await change_hold(bed, "web1", "end")
        assert (await bed.ask("web1")).status == 200
        running.cancel()


@pytest.mark.slow
async def test_an_overdue_hold_shows_the_maintenance_page_and_keeps_its_waiting_requests(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        await change_hold(bed, "web1", "hold", "0.1")
        held = send(bed, "/order", "POST", data=b"order")
        await until_requests(bed, running=0, waiting=1)
        await change_hold(bed, "web1", "overdue")
        assert ((await bed.ask("web1")).status, bed.apps["web1"].seen) == (503, [])
        await change_hold(bed, "web1", "end")
        await change_hold(bed, "web1", "overdue")
        assert ((await held).status, (await bed.ask("web1")).status) == (200, 200)


async def test_a_client_gives_no_command_and_the_application_sees_no_header(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        for method, path in (("GET", "/"), ("POST", "/"), ("GET", bed.entries.site.health_path)):
            answer = await bed.ask("web1", path, method, headers={scheduler.HEADER: "report"})
            assert answer.status == 200
            assert b"waiting" not in answer.body
            assert b"scheduler" not in answer.body.lower()


async def test_of_the_requests_whose_clients_have_left_only_a_small_write_starts(tmp_path: Path) -> None:
    async with start_site(tmp_path, app_threads=1) as bed:
        app = bed.apps["web1"]
        first = send(bed, "/wait")
        await until_requests(bed, running=1, waiting=0)
        leaving = [send(bed, "/page"), send(bed, "/webhook", "POST", data=b"paid")]
        await until_requests(bed, running=1, waiting=2)
        for request in leaving:
            request.cancel()
        await until_requests(bed, running=1, waiting=1)
        app.release.set()
        assert (await first).status == 200
        await until_requests(bed, running=0, waiting=0)
        assert app.seen == [("GET", "/wait"), ("POST", "/webhook")]


async def test_a_small_write_starts_although_haproxy_has_closed_its_connection(tmp_path: Path) -> None:
    """HAProxy does not pass on every disconnect of a write, so this test takes its place."""
    async with start_site(tmp_path) as bed:
        entry = bed.entries["web1"]
        route = f"apps {entry.address}:{entry.settings.site.port} 10000 0"
        headers = f"Host: {DOMAIN}\r\nX-Forwarded-Proto: https\r\n{scheduler.HEADER}: {route}\r\n"
        await command(bed, "web1", "hold 15000")
        connections = []
        for request in (
            f"POST /webhook HTTP/1.1\r\n{headers}Content-Length: 4\r\n\r\npaid",
            f"GET /page HTTP/1.1\r\n{headers}\r\n",
        ):
            _, connection = await asyncio.open_unix_connection(Path(entry.settings.run_dir) / scheduler.SOCKET)
            connection.write(request.encode())
            connections.append(connection)
        await until_requests(bed, running=0, waiting=2)
        for connection in connections:
            connection.close()
            await connection.wait_closed()
        # The read was closed last, so the scheduler has seen both disconnects when it has dropped that one.
        await until(lambda: read_report(bed), "the read is dropped", holds=lambda report: report["waiting"] < 2)
        await command(bed, "web1", "hold 0")
        await until_requests(bed, running=0, waiting=0)
        assert bed.apps["web1"].seen == [("POST", "/webhook")]


@pytest.mark.slow
async def test_an_asynchronous_server_sees_a_disconnect(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        request = send(bed, "/wait")
        [seen] = await until(lambda: bed.apps["web1"].waiting, "the request runs")
        request.cancel()
        await until(lambda: seen.transport is None, "the application has seen the disconnect")
        await until_requests(bed, running=0, waiting=0)


@pytest.mark.slow
async def test_websockets_and_event_streams_hold_no_slot(tmp_path: Path) -> None:
    async with (
        start_site(tmp_path, app_threads=1) as bed,
        bed.session.ws_connect(bed.url("web1", "/socket"), **connect_as_browser(bed)) as socket,
        bed.session.get(bed.url("web1", "/events"), **connect_as_browser(bed)) as events,
    ):
        assert await events.content.readline() == b"data: first\n"
        await socket.send_str("hello")
        assert await socket.receive_str() == "web1: hello"
        await until_requests(bed, running=0, waiting=0)
        assert (await bed.ask("web1")).status == 200


@pytest.mark.slow
async def test_the_application_gets_any_target_as_it_was_sent(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        for target in ("//a/../b", "/a%2Fb?c=%zz", "/{a}|^[b]?{c}|^[d]\\", '/"a"?"b"', "/<a>?<b>", "/`a`", "/?"):
            url = URL(bed.url("web1", target), encoded=True)
            async with bed.session.get(url, **connect_as_browser(bed)) as response:
                assert (await response.json())["path"] == url.raw_path_qs


@pytest.mark.slow
async def test_only_reads_reuse_a_connection_and_none_is_left_behind(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        app = bed.apps["web1"]
        await until(lambda: count_connections_of_two_reads(bed), "two reads share a connection", equals=1)
        # HAProxy has made some of the earlier ones, before it saw the scheduler.
        app.connections.clear()
        for _ in range(10):
            await bed.ask("web1")
            earlier = set(app.connections)
            await bed.ask("web1", "/order", "POST", data=b"order")
            assert app.connections[-1] not in earlier
        await bed.ask("web1")

        def list_states() -> list[str]:
            pairs = [{*map(connection.get_extra_info, ("peername", "sockname"))} for connection in app.connections]
            return [socket.status for socket in psutil.net_connections("tcp") if {socket.laddr, socket.raddr} in pairs]

        # TIME_WAIT lasts 60 s.
        await until(list_states, "the kernel has forgotten the connections", within_s=30, equals=[])


@pytest.mark.slow
async def test_a_busy_connection_is_not_reused_for_long(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        app = bed.apps["web1"]
        app.connections.clear()
        async with asyncio.timeout(WAIT_S):
            while len(set(app.connections)) < 3:
                await bed.ask("web1")


@pytest.mark.slow
async def test_no_request_fails_if_the_application_closes_a_connection_as_it_is_reused(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        app = bed.apps["web1"]
        app.drops_reused = True
        app.connections.clear()

        async def count_drops() -> int:
            app.seen.clear()
            for method in ("GET", "GET", "POST"):
                assert (await bed.ask("web1", "/", method)).status == 200
            assert app.seen == [("GET", "/"), ("GET", "/"), ("POST", "/")]
            return len(app.connections) - len(set(app.connections))

        await until(count_drops, "a reused connection is dropped", equals=1)
        for _ in range(10):
            assert await count_drops() == 1, "no more connections are reused"


@pytest.mark.slow
async def test_a_stalled_download_holds_a_bounded_buffer(tmp_path: Path) -> None:
    size = 64 * 1024 * 1024
    async with start_site(tmp_path) as bed:
        worker = find_worker(bed)
        before_kb = read_own_memory_kb(worker)
        async with bed.session.get(bed.url("web1", f"/unread?bytes={size}"), **connect_as_browser(bed)) as download:
            connection = bed.apps["web1"].connections[-1]
            unsent: list[int] = []

            def has_stalled() -> bool:
                unsent.append(connection.get_write_buffer_size())
                return unsent[-10:] == unsent[-1:] * 10

            await until(has_stalled, "the application can send no more")
            assert unsent[-1] > size / 2
            assert read_own_memory_kb(worker) - before_kb < 1024
            assert read_unread_bytes(worker, connection.get_extra_info("peername")[1]) <= 256 * 1024
            assert len(await download.read()) == size


@pytest.mark.slow
async def test_announced_trailers_reach_a_client_that_accepts_them(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        entry = bed.entries["web1"]
        port = entry.settings.site.https_port
        reader, writer = await asyncio.open_connection(entry.address, port, ssl=bed.trust, server_hostname=DOMAIN)
        with closing(writer):
            writer.write(f"GET /trailers HTTP/1.1\r\nHost: {DOMAIN}\r\nTE: trailers\r\n\r\n".encode())
            await reader.readuntil(b"\r\n\r\n")
            assert await reader.readuntil(b"\r\n\r\n") == b"2\r\nok\r\n0\r\nchecksum: 1\r\n\r\n"
        await writer.wait_closed()


async def test_waiting_requests_go_to_the_other_machine_when_the_application_dies(tmp_path: Path) -> None:
    async with start_site(tmp_path, 2) as bed:
        await command(bed, "web1", "hold 15000")
        waiting = [send(bed, "/page", method, data=b"order" if method == "POST" else None) for method in METHODS * 5]
        await until_requests(bed, running=0, waiting=10)
        await bed.apps["web1"].stop()
        await command(bed, "web1", "hold 0")
        assert {answer.app for answer in await asyncio.gather(*waiting)} == {"web2"}
        assert len(bed.apps["web2"].seen) == 10


@pytest.mark.slow
async def test_a_request_that_has_waited_too_long_is_refused_and_never_runs(tmp_path: Path) -> None:
    async with start_site(tmp_path, timeout_s=1.0) as bed:
        await command(bed, "web1", "hold 15000")
        answers = await asyncio.gather(*(send(bed, "/", method) for method in METHODS))
        await command(bed, "web1", "hold 0")
        await until_requests(bed, running=0, waiting=0)
        assert {(answer.status, answer.headers["Retry-After"]) for answer in answers} == {(503, "30")}
        assert bed.apps["web1"].seen == []


@pytest.mark.slow
async def test_an_upgrade_ends_no_request_and_no_websocket(tmp_path: Path) -> None:
    async with start_site(tmp_path, app_threads=1) as bed:
        entry = bed.entries["web1"]
        old_worker = find_worker(bed)
        async with bed.session.ws_connect(bed.url("web1", "/socket"), **connect_as_browser(bed)) as socket:
            orders = [send(bed, "/wait", "POST", data=b"order") for _ in range(2)]
            await until_requests(bed, running=1, waiting=1)
            assert entry.scheduler is not None
            entry.scheduler.terminate()
            assert await asyncio.to_thread(entry.scheduler.wait) == 0
            for method in METHODS:
                assert (await bed.ask("web1", "/", method)).status == 200
            await asyncio.to_thread(entry.start_scheduler)
            bed.apps["web1"].release.set()
            assert [answer.status for answer in await asyncio.gather(*orders)] == [200, 200]
            await socket.send_str("still here")
            assert await socket.receive_str() == "web1: still here"
        await until_scheduled(bed)
        await until(lambda: has_ended(old_worker), "the old worker has left")


@pytest.mark.slow
@pytest.mark.parametrize("fault", [signal.SIGKILL, pytest.param(signal.SIGSTOP, marks=pytest.mark.slow)], ids=str)
async def test_requests_are_served_while_a_worker_is_replaced(tmp_path: Path, fault: signal.Signals) -> None:
    async with start_site(tmp_path) as bed:
        reading = send(bed, "/wait")
        await until_requests(bed, running=1, waiting=0)
        worker = find_worker(bed)
        os.kill(worker, fault)
        bed.apps["web1"].release.set()
        later = [send(bed, "/later", method) for method in METHODS * 5]
        assert {answer.status for answer in await asyncio.gather(reading, *later)} == {200}
        assert bed.apps["web1"].seen.count(("POST", "/later")) == 5
        await until_scheduled(bed)
        assert find_worker(bed) != worker


@pytest.mark.slow
async def test_requests_are_served_without_a_scheduler(tmp_path: Path) -> None:
    async with start_site(tmp_path) as bed:
        worker = find_worker(bed)
        bed.entries["web1"].stop_scheduler()
        await until(lambda: has_ended(worker), "the worker has ended")
        answers = await asyncio.gather(*(send(bed, "/", method) for method in METHODS * 5))
        assert {answer.status for answer in answers} == {200}


@pytest.mark.slow
async def test_requests_wait_through_a_failover_that_fails_the_quick_health_check(tmp_path: Path) -> None:
    async with start_site(tmp_path, 2) as bed:
        for app in bed.apps.values():
            app.is_busy = True
        waiting = [send(bed, "/wait", "POST", data=b"order") for _ in range(40)]
        await bed.until_up("web1", "web2")
        waiting += [send(bed, "/wait", "POST", data=b"order") for _ in range(40)]
        await until(bed.controllers["web1"].reconcile_once, "all wait", holds=lambda report: report.under_way == 80)
        for app in bed.apps.values():
            app.release.set()
        assert {answer.status for answer in await asyncio.gather(*waiting)} == {200}
        assert sum(len(app.seen) for app in bed.apps.values()) == 80


@pytest.mark.slow
async def test_the_memory_is_bounded_whatever_the_paths_and_addresses(tmp_path: Path) -> None:
    async with start_site(tmp_path, trusted_proxies=("127.0.0.0/8",)) as bed:

        async def crawl(first: int) -> None:
            for number in range(first, 12_000, 20):
                name = "".join(chr(ord("a") + int(digit)) for digit in str(number)) * 200
                await bed.ask("web1", f"/{name}?{name}=1", headers={"X-Forwarded-For": f"2001:db8:{number:x}::1"})

        await asyncio.gather(*map(crawl, range(20)))
        assert (await read_report(bed))["requests"] > 10_000
        assert read_own_memory_kb(find_worker(bed)) < 10_000
