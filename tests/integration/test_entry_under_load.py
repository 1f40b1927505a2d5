"""Entries with their own controller processes, under load."""

import asyncio
import itertools
import signal
import subprocess
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import aiohttp
import pytest

from chaos.entries import DOMAIN
from flightmode.model.web.entry import EntryRequests, MachineDrain
from flightmode.pki import CertificateAuthority
from tests.integration.entry_bed import Bed, Node, bed_of
from tests.wait import until

pytestmark = pytest.mark.slow


class Load:
    """Clients that send GETs and POSTs to both entries, on connections that stay open."""

    def __init__(self, bed: Bed) -> None:
        self._bed, self._numbers = bed, itertools.count()
        self.posted: list[str] = []
        self.failures: list[str] = []
        self.answered = 0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        ended = asyncio.Event()
        kinds = itertools.product(("web1", "web2"), ("GET", "POST"), range(3))
        clients = [asyncio.create_task(self._client(*each[:2], ended)) for each in kinds]
        try:
            yield
        finally:
            ended.set()
            await asyncio.gather(*clients)

    async def _client(self, machine: str, method: str, ended: asyncio.Event) -> None:
        while not ended.is_set():
            path, body = f"/order/{next(self._numbers)}", b"1" if method == "POST" else None
            try:
                status = (await self._bed.ask(machine, path, method, data=body)).status
            except aiohttp.ClientError as wrong:
                self.failures.append(f"{method} at {machine}: {wrong!r}")
                continue
            if status != 200:
                self.failures.append(f"{method} at {machine}: HTTP {status}")
            elif method == "POST":
                self.posted.append(path)
            self.answered += 1
            await asyncio.sleep(0.02)


async def cycle(bed: Bed, node: Node, machine: str, *, app_only: bool) -> None:
    """Drain the machine, restart its application, and undrain it, as a deployment does."""
    at = int(machine[-1]) - 1

    def all_entries(revision: int, *, is_up: bool | None = None) -> bool:
        return len(node.reports) == 2 and all(
            each.obeys == revision and (each.apps[at].under_way == 0 if is_up is None else each.apps[at].is_up)
            for each in node.reports.values()
        )

    drained = node.wish(EntryRequests((MachineDrain(machine, app_only=app_only),)))
    await until(lambda: all_entries(drained), f"{machine} is quiet")
    await bed.apps[machine].stop()
    await bed.apps[machine].start()
    undrained = node.wish(EntryRequests())
    await until(lambda: all_entries(undrained, is_up=True), f"{machine} is back")


@pytest.mark.timeout(300)
async def test_twenty_drains_fail_no_request_and_repeat_no_post(tmp_path: Path) -> None:
    node, silent = Node(), Node()
    silent.is_silent = True
    cluster, apps = CertificateAuthority.create("cluster"), CertificateAuthority.create("apps")
    async with (
        silent.serving(tmp_path / "silent", cluster, apps) as silent_url,
        node.serving(tmp_path / "node", cluster, apps) as url,
        bed_of(tmp_path, 2, {"nodes": (silent_url, url), "cluster": cluster, "apps": apps}) as bed,
    ):
        for entry in bed.entries:
            entry.start_controller()
        await until(lambda: sum(app.is_up for each in node.reports.values() for app in each.apps), equals=4)
        load = Load(bed)
        async with load.running():
            for number in range(20):
                await cycle(bed, node, f"web{number % 2 + 1}", app_only=number % 4 < 2)
        print(f"{load.answered} requests, {len(load.posted)} of them POSTs")
        assert load.failures == []
        ran = [path for app in bed.apps.values() for method, path in app.seen if method == "POST"]
        assert Counter(ran) == Counter(load.posted)
        assert len(ran) > 100
        assert [(each.failed, each.problem) for each in node.reports.values()] == [(0, "")] * 2


async def curl(bed: Bed, *arguments: str) -> list[str]:
    """Return the HTTP version and the status of each request of one curl."""
    place = f"{DOMAIN}:{bed.entries.site.https_port}:{bed.entries['web1'].address}"
    argv = ["curl", "-qs", "--noproxy", "*", "--insecure", "--http2", "--resolve", place]
    argv += ["--write-out", "%{stderr}%{http_version} %{http_code}\n", *arguments]
    ended = await asyncio.to_thread(subprocess.run, argv, capture_output=True, text=True)
    return ended.stderr.splitlines()


async def test_a_post_over_http_2_is_not_repeated_and_a_withdrawn_entry_drops_http_2(
    tmp_path: Path,
) -> None:
    async with bed_of(tmp_path, 2, {"page": b"." * 100_000}) as bed:
        await bed.until_up("web1", "web1", "web2")
        site = f"https://{DOMAIN}:{bed.entries.site.https_port}"
        assert await curl(bed, "--data", "1", f"{site}/", f"{site}/crash") == ["2 200", "2 502"]
        assert bed.apps["web1"].seen == [("POST", "/"), ("POST", "/crash")]
        await bed.order("web1", EntryRequests((MachineDrain("web1"),)))
        assert await curl(bed, f"{site}/") == ["1.1 200"]


async def test_a_stopping_entry_finishes_requests_and_turns_no_client_away_with_an_error(
    tmp_path: Path,
) -> None:
    async with bed_of(tmp_path, 1) as bed:
        waiting = asyncio.create_task(bed.ask("web1", "/wait"))
        await until(lambda: bed.apps["web1"].seen)
        assert (await bed.ask("web1")).app == "web1"
        entry = bed.entries["web1"]
        assert entry.haproxy is not None
        entry.haproxy.send_signal(signal.SIGUSR1)
        await until(entry.listens, equals=False)
        with pytest.raises(aiohttp.ClientConnectionError):
            await bed.ask("web1", "/late", "POST")
        bed.apps["web1"].release.set()
        assert (await waiting).app == "web1"
        assert ("POST", "/late") not in bed.apps["web1"].seen
