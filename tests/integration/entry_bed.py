"""Applications, nodes and customers around real entries."""

import asyncio
import hashlib
import json
import ssl
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from socket import AF_INET, AF_INET6, create_server
from typing import Any

import aiohttp
from aiohttp import web

from chaos.entries import DOMAIN, HAPROXY, Entries, Entry, loopback_site, real_entries
from flightmode.daemon.entry import prepare_haproxy_config
from flightmode.model.web.entry import (
    NEWS_PATH,
    REPORT_PATH,
    EntryOrders,
    EntryReport,
    EntryRequests,
    is_covered_by_certificate,
)
from flightmode.parts.entry.haproxy.accepted_config import EntryStateDir
from flightmode.parts.entry.haproxy.controller import EntryController
from flightmode.pki import CertificateAuthority, server_context
from flightmode.store import codec
from tests.wait import until

_WITH_TRAILER = (
    b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\nTrailer: Checksum\r\nConnection: close\r\n\r\n"
    b"2\r\nok\r\n0\r\nChecksum: 1\r\n\r\n"
)


class App:
    """An application that answers with its name and the headers that it got.

    Like Django, it refuses other hosts, and redirects requests that did not come over HTTPS.
    """

    def __init__(self, entry: Entry) -> None:
        self._entry, self._runner = entry, None
        self.page_takes_s = 0.0
        self.seen: list[tuple[str, str]] = []
        """The method and the path of each request, without the health checks."""
        self.connections: list[asyncio.Transport] = []
        """The connection of each request, without the health checks."""
        self.drops_reused = False
        """Whether a connection closes just as its second request arrives."""
        self.waiting: list[web.BaseRequest] = []
        """The requests for `/wait`.  One whose client has left has no `transport`."""
        self.release = asyncio.Event()
        self.is_healthy = True
        self.is_busy = False
        """Whether health checks wait for `release` too."""

    _runner: web.ServerRunner | None

    async def start(self) -> None:
        self._runner = web.ServerRunner(web.Server(self._answer), shutdown_timeout=0.01)
        await self._runner.setup()
        family = AF_INET6 if ":" in self._entry.address else AF_INET
        self._listener = create_server((self._entry.address, self._entry.settings.site.port), family=family)
        await web.SockSite(self._runner, self._listener).start()

    async def stop(self) -> None:
        if self._runner is not None:
            # asyncio leaks a connection that it has just accepted, unless it gets one more turn before the close.
            asyncio.get_running_loop().remove_reader(self._listener)
            await asyncio.sleep(0)
            await self._runner.cleanup()
            self._runner = None

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        host = request.url.host or "*"
        is_allowed = "*" not in host and is_covered_by_certificate(host, self._entry.settings.site.domains)
        if not is_allowed or request.headers.get("X-Forwarded-Proto") != "https":
            return web.Response(status=400)
        if request.raw_path.removesuffix("?&") == self._entry.settings.site.health_path:
            if self.is_busy:
                await self.release.wait()
            await asyncio.sleep(self.page_takes_s)
            return web.Response(status=200 if self.is_healthy else 500)
        if transport := request.transport:
            must_drop = self.drops_reused and transport in self.connections
            self.connections.append(transport)
            if must_drop:
                transport.close()
                return web.Response()
            if request.path == "/trailers":
                # aiohttp can't send any.
                transport.write(_WITH_TRAILER)
                transport.close()
        is_first = (request.method, request.path) not in self.seen[-3:]
        self.seen.append((request.method, request.path))
        if request.path == "/unread":
            return web.Response(body=bytes(int(request.query["bytes"])))
        # Like a WSGI application, it reads only as much as Content-Length says.
        body = await request.content.read() if request.content_length else b""
        if request.path == "/socket":
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            async for message in socket:
                await socket.send_str(f"{self._entry.name}: {message.data}")
            return socket
        if request.path == "/events":
            stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
            await stream.prepare(request)
            await stream.write(b"data: first\n\n")
            await self.release.wait()
            return stream
        if request.path == "/wait":
            self.waiting.append(request)
            await self.release.wait()
        dies = request.path.endswith("/fatal") or (request.path.startswith("/crash") and is_first)
        if dies and request.transport:
            request.transport.close()
        headers = [(name.lower(), value) for name, value in request.headers.items()]
        status = {"/error": 500, "/gateway": 502}.get(request.path, 200)
        said = {"app": self._entry.name, "headers": headers, "path": request.raw_path}
        for_nginx = {"X-Accel-Buffering": "no"} if request.path == "/upload" else None
        return web.json_response(said | {"body": hashlib.sha256(body).hexdigest()}, status=status, headers=for_nginx)


class Node:
    """Takes reports and gives orders, as a node's API does."""

    def __init__(self) -> None:
        self.orders: EntryOrders | None = None
        self.reports: dict[str, EntryReport] = {}
        self.is_silent = False

    @asynccontextmanager
    async def serving(
        self, room: Path, cluster: CertificateAuthority, apps: CertificateAuthority
    ) -> AsyncIterator[str]:
        """Serve with mutual TLS, and yield the base URL."""
        cluster.issue_node("node", ()).save(room, "node")
        (room / "apps.crt").write_bytes(apps.pem)
        runner = web.ServerRunner(web.Server(self._answer), shutdown_timeout=0.01)
        await runner.setup()
        tls = server_context(room, client_required=True)
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        try:
            yield f"https://127.0.0.1:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()

    def wish(self, wishes: EntryRequests) -> int:
        """Give new orders, and return their revision."""
        revision = self.orders.revision + 1 if self.orders else 1
        self.orders = EntryOrders(revision, revision, wishes)
        return revision

    async def _answer(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.path == NEWS_PATH:
            return web.json_response({"revision": self.orders.wishes_revision if self.orders else 0})
        assert request.path == REPORT_PATH
        if self.is_silent:
            await asyncio.Event().wait()
        report = codec.from_data(EntryReport, (await request.json())["report"])
        self.reports[report.machine] = report
        return web.json_response({"orders": self.orders and codec.to_data(self.orders)})


@dataclass(frozen=True, slots=True)
class Answer:
    status: int
    headers: Any
    body: bytes

    @property
    def app(self) -> str:
        assert self.status == 200, self
        return str(json.loads(self.body)["app"])

    @property
    def sent(self) -> list[tuple[str, str]]:
        """The headers that the application got, sorted."""
        return sorted((name, value) for name, value in json.loads(self.body)["headers"])


class Bed:
    """Entries whose controllers run in the test's process, one step at a time."""

    def __init__(self, entries: Entries, session: aiohttp.ClientSession) -> None:
        self.entries, self.session = entries, session
        self.apps = {each.name: App(each) for each in entries}
        self.controllers = {each.name: controller_of(each) for each in entries}
        self.trust: ssl.SSLContext | bool = entries.trust()
        self._revision = 0

    def url(self, machine: str, path: str) -> str:
        return f"https://{self.entries[machine].address}:{self.entries.site.https_port}{path}"

    async def ask(self, machine: str, path: str = "/", method: str = "GET", **more: Any) -> Answer:
        """Send a request to that machine's entry, on a connection that stays open."""
        more["headers"] = {"Host": DOMAIN, **more.get("headers", {})}
        more |= {"ssl": self.trust, "server_hostname": DOMAIN}
        async with self.session.request(method, self.url(machine, path), **more) as reply:
            return Answer(reply.status, reply.headers, await reply.read())

    async def order(self, machine: str, wishes: EntryRequests, **more: Any) -> EntryReport:
        """Give one controller new orders, and return its next report."""
        self._revision += 1
        self.controllers[machine].accept_orders(EntryOrders(self._revision, self._revision, wishes, **more))
        return await self.controllers[machine].reconcile_once()

    async def until_up(self, machine: str, *apps: str) -> None:
        """Wait until exactly these applications are up for that machine's entry."""
        await until(
            self.controllers[machine].reconcile_once,
            f"{apps} are up",
            holds=lambda report: tuple(e.machine for e in report.apps if e.is_up) == apps,
        )

    def ship(self, machine: str, **changed: Any) -> None:
        """Change the site in one entry's settings."""
        settings = self.entries[machine].settings
        self.entries[machine].ship(replace(settings, site=replace(settings.site, **changed)))


def controller_of(entry: Entry, now_s: Callable[[], float] = time.monotonic) -> EntryController:
    state = EntryStateDir(Path(entry.settings.state_dir), HAPROXY)
    return EntryController(entry.directory, entry.settings, state, now_s, time.time)


@asynccontextmanager
async def bed_of(room: Path, count: int, options: dict[str, Any] | None = None, **site: Any) -> AsyncIterator[Bed]:
    """Start applications and HAProxies.  `options` go to `real_entries`."""
    async with AsyncExitStack() as stack:
        real = real_entries(room, loopback_site(count, **site), start=False, **(options or {}))
        entries = stack.enter_context(real)
        bed = Bed(entries, await stack.enter_async_context(aiohttp.ClientSession()))
        # The first machine starts last, so that its first check finds the others.
        for entry in reversed(list(entries)):
            await bed.apps[entry.name].start()
            stack.push_async_callback(bed.apps[entry.name].stop)
            assert await prepare_haproxy_config(entry.directory, HAPROXY) == []
            await asyncio.to_thread(entry.start_haproxy)
        yield bed
