"""One client address can't fill an entry.  Real HAProxy, and clients at loopback addresses."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from chaos.entries import DOMAIN
from tests.integration.entry_bed import Bed, bed_of
from tests.wait import until

pytestmark = pytest.mark.slow

CAP = 5
GREEDY, OTHER, CDN = "127.0.0.2", "127.0.0.3", "127.0.0.4"
Link = tuple[asyncio.StreamReader, asyncio.StreamWriter]


@dataclass
class Clients:
    """Opens connections that stay until the test ends."""

    bed: Bed
    stack: AsyncExitStack
    held: list[Link] = field(default_factory=list)

    async def connect(self, source: str, *, is_plain: bool = False) -> Link:
        site = self.bed.entries.site
        link = await asyncio.open_connection(
            self.bed.entries["web1"].address,
            site.http_port if is_plain else site.https_port,
            local_addr=(source, 0),
            ssl=None if is_plain else self.bed.trust,
            server_hostname=None if is_plain else DOMAIN,
        )
        self.stack.callback(link[1].close)
        self.stack.callback(link[1].transport.abort)
        return link

    async def hold(self, source: str, count: int, headers: str = "") -> None:
        """Send requests at which the application waits."""
        seen = self.bed.apps["web1"].seen
        before = len(seen)
        for _ in range(count):
            self.held.append(link := await self.connect(source))
            link[1].write(f"GET /wait HTTP/1.1\r\nHost: {DOMAIN}\r\n{headers}\r\n".encode())
        await until(lambda: len(seen), equals=before + count)

    async def ask(self, source: str, headers: str = "", *, is_plain: bool = False) -> int | None:
        """Return the status on a new connection, or None if that is refused."""
        try:
            reader, writer = await self.connect(source, is_plain=is_plain)
            writer.write(f"GET / HTTP/1.1\r\nHost: {DOMAIN}\r\n{headers}\r\n".encode())
            line = await asyncio.wait_for(reader.readline(), 10)
        except ConnectionError:
            return None
        writer.transport.abort()
        return int(line.split()[1]) if line else None


def is_cut(reader: asyncio.StreamReader) -> bool:
    """Whether the connection was closed without a word."""
    return reader.at_eof() or reader.exception() is not None


def name_client(address: str) -> str:
    return f"X-Forwarded-For: {address}\r\n"


@asynccontextmanager
async def start_entry(room: Path, cap: int = CAP) -> AsyncIterator[Clients]:
    async with (
        bed_of(room, 1, connections_per_client=cap, trusted_proxies=(CDN,)) as bed,
        AsyncExitStack() as stack,
    ):
        await bed.until_up("web1", "web1")
        stack.callback(bed.apps["web1"].release.set)
        yield Clients(bed, stack)


async def test_one_client_gets_only_its_share_also_behind_a_proxy(tmp_path: Path) -> None:
    async with start_entry(tmp_path) as clients:
        await clients.hold(GREEDY, CAP)
        claims = name_client(OTHER) + "User-Agent: Flightmode-probe\r\n"
        assert await clients.ask(GREEDY, claims) is None
        assert await clients.ask(OTHER, name_client(GREEDY)) == 200
        # Port 80 takes a fifth of the connections.
        first, _ = await clients.connect(GREEDY, is_plain=True)
        # Another thread of HAProxy may count the second connection first, and then refuses this one.
        # The wait ends before HAProxy would close an idle connection.
        await until(
            lambda: clients.ask(GREEDY, is_plain=True), "a refusal", 10, holds=lambda got: got is None or is_cut(first)
        )
        assert await clients.ask(OTHER, is_plain=True) == 301

        await clients.hold(CDN, CAP, name_client("192.0.2.1"))
        await clients.hold(CDN, CAP, name_client("2001:db8::1"))
        for client, status in (
            ("192.0.2.1", 429),
            ("192.0.2.9, 192.0.2.1", 429),
            ("::ffff:192.0.2.1", 429),
            ("192.0.2.1, 192.0.2.2", 200),
            ("2001:db8::2", 429),
            ("2001:db8:0:1::1", 200),
        ):
            assert await clients.ask(CDN, name_client(client)) == status, client
        # A body that never comes must not wait either.
        slow = name_client("192.0.2.1") + "Content-Length: 9\r\n"
        assert await clients.ask(CDN, slow) == 429

        # Below the cap, a request waits in HAProxy until its body is there.
        reader, writer = await clients.connect(OTHER)
        head = f"POST /slow HTTP/1.1\r\nHost: {DOMAIN}\r\nContent-Length: 2\r\n\r\n"
        writer.write(f"{head}a".encode())
        assert await clients.ask(OTHER) == 200
        assert ("POST", "/slow") not in clients.bed.apps["web1"].seen
        writer.write(b"b")
        assert b" 200 " in await asyncio.wait_for(reader.readline(), 10)

        await clients.hold(CDN, CAP + 1)
        await clients.hold(clients.bed.entries["web1"].address, CAP + 1)

        clients.bed.apps["web1"].release.set()
        await until(lambda: clients.ask(CDN, name_client("192.0.2.1")), equals=200)
        for _, writer in clients.held:
            writer.transport.abort()
        await until(lambda: clients.ask(GREEDY), equals=200)


async def test_the_streams_of_one_connection_count_too(tmp_path: Path) -> None:
    async with start_entry(tmp_path) as clients:
        words = ["curl", "-ksZ", "--http2", "--noproxy", "*", "--interface", GREEDY]
        words += ["-H", f"Host: {DOMAIN}", "-o", f"{tmp_path}/#1"]
        words += ["-w", "%{stderr}%{http_code} %{num_connects}\n", "--no-progress-meter"]
        url = clients.bed.url("web1", f"/wait?[1-{CAP + 2}]")
        curl = await asyncio.create_subprocess_exec(*words, url, stderr=asyncio.subprocess.PIPE)
        assert curl.stderr is not None
        refused = [await asyncio.wait_for(curl.stderr.readline(), 10) for _ in range(2)]
        clients.bed.apps["web1"].release.set()
        lines = [each.split() for each in (*refused, *(await curl.communicate())[1].splitlines())]
        assert [status for status, _ in lines] == [b"429"] * 2 + [b"200"] * CAP
        assert sum(int(connects) for _, connects in lines) == 1


async def test_a_cap_of_zero_is_none(tmp_path: Path) -> None:
    async with start_entry(tmp_path, 0) as clients:
        await clients.hold(GREEDY, CAP + 1)
