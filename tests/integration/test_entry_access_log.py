"""The access log of a real HAProxy."""

import asyncio
import os
import socket
import threading
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from yarl import URL

from chaos.entries import DOMAIN
from flightmode.model.web.access_log import FILE, SOCKET
from flightmode.parts.entry.haproxy import access_log
from flightmode.parts.entry.haproxy.access_log import AccessLogCollector
from tests.integration.entry_bed import Bed, bed_of
from tests.wait import until

pytestmark = pytest.mark.slow


@asynccontextmanager
async def collecting(bed: Bed, machine: str) -> AsyncIterator[Path]:
    """Run the machine's collector, and yield its file."""
    settings = bed.entries[machine].settings
    collector = AccessLogCollector(settings, time.monotonic, time.time)
    bed.controllers[machine].observers.append(collector.observe_report)
    task = asyncio.create_task(collector.run())
    try:
        await until(Path(settings.run_dir, SOCKET).exists, "the collector listens")
        await bed.until_up(machine, machine)
        yield Path(settings.state_dir, FILE)
    finally:
        task.cancel()
        await asyncio.wait([task])


async def read_lines(path: Path, count: int) -> list[str]:
    await until(lambda: path.exists() and path.read_text().count("\n") >= count, f"the log has {count} lines")
    return (await asyncio.to_thread(path.read_text)).splitlines()


@pytest.mark.parametrize("is_trusted", [True, False])
async def test_the_log_names_the_client_and_keeps_no_secret(tmp_path: Path, is_trusted: bool) -> None:
    async with bed_of(tmp_path, 1, trusted_proxies=("127.0.0.0/8",) if is_trusted else ()) as bed:
        [machine] = bed.apps
        async with collecting(bed, machine) as path:
            await bed.ask(machine, "/health", headers={"User-Agent": "Flightmode-probe"})
            headers = {
                "X-Forwarded-For": "198.51.100.1, 203.0.113.9",
                "Cookie": "session=secret",
                "Authorization": "Bearer secret",
                "Referer": "https://example.org/?secret",
                "User-Agent": 'Bot "1" \u202e\x9b2J',
            }
            await bed.ask(machine, "/cart/7?token=secret", headers=headers)
            await bed.ask(machine, "/reset/MQ/c3k2ab-0f3secret9d8e7f6a5b4c3d2e1f0a9b8/;jsessionid=secret")
            markup = URL(bed.url(machine, "/<b>x</b>"), encoded=True)
            async with bed.session.get(markup, headers={"Host": DOMAIN}, ssl=bed.trust, server_hostname=DOMAIN):
                lines = await read_lines(path, 3)
            assert [line.split()[4] for line in lines] == ["/cart/7", "/reset/MQ/*/", "/%3Cb%3Ex%3C/b%3E"]
            _, client, method, host, _, status, *_ = lines[0].split()
            assert client.startswith("203.0.113.9" if is_trusted else "127.")
            assert (method, host, status) == ("GET", DOMAIN, "200")
            assert lines[0].endswith(r'"Bot \"1\" \u202e\u009b2J"')
            assert "secret" not in path.read_text()
            assert path.stat().st_mode & 0o777 == 0o600


async def test_turning_the_log_off_deletes_it(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1) as bed:
        [machine] = bed.apps
        async with collecting(bed, machine) as path:
            await bed.ask(machine)
            await read_lines(path, 1)
            bed.ship(machine, has_access_log=False)
            assert not (await bed.controllers[machine].reconcile_once()).problem
            await until(lambda: not path.exists(), "the log is deleted")
            assert SOCKET not in path.with_name("haproxy.cfg").read_text()


async def test_a_collector_that_reads_nothing_holds_up_no_request(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1) as bed:
        [machine] = bed.apps
        await bed.until_up(machine, machine)
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as hung:
            hung.bind(f"{bed.entries[machine].settings.run_dir}/{SOCKET}")
            async with asyncio.timeout(30):
                statuses = {(await bed.ask(machine)).status for _ in range(700)}
            assert statuses == {200}
            assert hung.recv(2048, socket.MSG_DONTWAIT).startswith(b"request ")


async def test_the_log_says_how_many_requests_it_has_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with bed_of(tmp_path, 1) as bed:
        [machine] = bed.apps
        await bed.until_up(machine, machine)
        await bed.ask(machine, "/unheard")
        await bed.ask(machine, "/unheard")
        async with collecting(bed, machine) as path:
            await bed.ask(machine, "/first")
            await until(lambda: path.exists() and "/first" in path.read_text(), "the first request is logged")
            assert "earlier requests may be missing" in path.read_text().splitlines()[0]
            with monkeypatch.context() as patch:
                patch.setattr(access_log, "LINES_PER_S", 0)
                for _ in range(700):
                    await bed.ask(machine, "/flood")
            await until(lambda: path.read_text().count("/flood") > 5, "the socket's queue is read")
            await bed.ask(machine, "/last")
            text = await until(path.read_text, "the loss is logged", holds=lambda text: "missing above" in text)
            assert int(text.split()[-1]) == 700 - text.count("/flood") > 0


async def test_a_write_that_hangs_does_not_hold_up_the_controller(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1) as bed:
        [machine] = bed.apps
        async with collecting(bed, machine) as path:
            await until(path.exists, "the log has begun")
            path.unlink()
            os.mkfifo(path)
            # Opening a pipe blocks until it has a reader.  The timer frees a controller that hangs there.
            reader = threading.Timer(10, path.read_bytes)
            reader.daemon = True
            reader.start()
            try:
                ends_s = time.monotonic() + 2.5
                while time.monotonic() < ends_s:
                    await bed.ask(machine)
                    await bed.controllers[machine].reconcile_once()
                assert time.monotonic() < ends_s + 5
            finally:
                reader.cancel()
                descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK)
                path.unlink()
                os.close(descriptor)


async def test_a_client_with_an_empty_user_agent_is_logged(tmp_path: Path) -> None:
    async with bed_of(tmp_path, 1) as bed:
        [machine] = bed.apps
        async with collecting(bed, machine) as path:
            await bed.ask(machine, "/cart", headers={"User-Agent": ""})
            [line] = await read_lines(path, 1)
            assert line.endswith('ms "-"')
