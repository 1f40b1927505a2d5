"""The API behind real TLS: it closes stalled connections, and knows certificates by fingerprint."""

import asyncio
import json
import socket
import ssl
import zlib
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp
import pytest

from flightmode.api.server import connection_admission
from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.model.hosts.deputy_certificate_names import fingerprint_of
from flightmode.pki import CertificateAuthority, client_context, server_context
from flightmode.store import keys
from flightmode.store.etcd_messages import build_range_request, build_watch_request
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.api.app_setup import APPS, NAMES, Face
from tests.unit.api.apps import make_app
from tests.wait import NEVER_S, WAIT_S, until

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
GET = b"GET /deeds HTTP/1.1\r\nHost: x\r\n\r\n"
POST = b"POST /resume HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\n"


@dataclass
class Node:
    """One node's API.  It is also the source of the records that proxies watch."""

    home: Path
    port: int
    store: MemoryStore = field(default_factory=lambda: MemoryStore(MemoryCluster()))
    news: asyncio.Queue[bytes] = field(default_factory=asyncio.Queue)
    opened: list[asyncio.StreamWriter] = field(default_factory=list)
    server: ApiServer = field(init=False)
    serving: asyncio.Task[None] = field(init=False)

    async def read(self) -> bytes:
        return b"{}"

    async def watch(self, from_revision: int) -> AsyncIterator[bytes]:
        while True:
            yield await self.news.get()

    async def sends(self, who: str, data: bytes) -> Streams:
        tls = client_context(self.home / who, "client")
        reader, writer = await asyncio.open_connection("127.0.0.1", self.port, ssl=tls)
        writer.write(data)
        self.opened.append(writer)
        return reader, writer

    async def open_watch(self) -> Streams:
        wish = json.dumps(build_watch_request(keys.cluster_prefix("main"), 1)).encode() + b"\n"
        head = b"POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
        watch = await self.sends("web", head + b"%x\r\n%b\r\n" % (len(wish), wish))
        await hears(watch, b" 200 ")
        return watch


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    authority = CertificateAuthority.create("main")
    authority.issue_node("ams", ["127.0.0.1"]).save(tmp_path, "node")
    names = {"operator": "operator", "web": "web", "lost": "deputy.anna", "new": "deputy.anna"}
    for who, name in names.items():
        authority.issue_client(name).save(tmp_path / who, "client")
    der = ssl.PEM_cert_to_DER_cert((tmp_path / "new" / "client.crt").read_text())
    anna = {"deputy.anna": frozenset([fingerprint_of(der)])}
    access = AccessControl(None, NAMES, frozenset(anna), apps=APPS, fingerprints=anna)
    listening = bind("127.0.0.1", 0)
    here = Node(tmp_path, listening.getsockname()[1])
    app = make_app(Face(), here.store, "main", access, here)
    tls = server_context(tmp_path, client_required=False)
    here.server = ApiServer(app, listening, tls, knows=access.is_known_certificate)
    here.serving = asyncio.create_task(here.server.run())
    yield here
    for each in here.opened:
        each.transport.abort()
    here.server.stop()
    await asyncio.wait_for(here.serving, WAIT_S)


async def hears(streams: Streams, text: bytes) -> bytes:
    return await asyncio.wait_for(streams[0].readuntil(text), WAIT_S)


async def is_closed(streams: Streams, *, trickle: bool = False) -> None:
    """Wait until the server has closed the connection.  `trickle`: keep sending single bytes."""
    reader, writer = streams
    reading = asyncio.create_task(reader.read())
    async with asyncio.timeout(WAIT_S):
        while not (await asyncio.wait([reading], timeout=0.05))[0]:
            writer.write(b"x" if trickle else b"")
    with suppress(ConnectionError):
        await reading


async def test_of_two_certificates_with_one_name_only_the_listed_one_is_admitted(
    node: Node,
) -> None:
    assert b" 200 " in await hears(await node.sends("new", GET), b"\r\n")
    assert b" 403 " in await hears(await node.sends("lost", GET), b"ask the owner for a new one")


@pytest.mark.slow
async def test_a_stop_ends_a_watch_without_an_error_and_still_answers_a_request(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(node.server._config, "timeout_graceful_shutdown", NEVER_S)
    watch = await node.open_watch()
    wish = json.dumps(build_range_request(keys.cluster_prefix("main"))).encode()
    head = b"POST /v3/kv/range HTTP/1.1\r\nHost: x\r\nExpect: 100-continue\r\nContent-Length: %d\r\n\r\n"
    read = await node.sends("web", head % len(wish))
    await hears(read, b" 100 ")
    node.server.stop()
    await is_closed(watch)
    read[1].write(wish)
    await hears(read, b" 200 ")
    await asyncio.wait_for(node.serving, WAIT_S)
    assert [each.message for each in caplog.records if each.levelname == "ERROR"] == []


@pytest.mark.slow
async def test_stalled_connections_are_closed_and_working_ones_are_not(
    node: Node, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    watch = await node.open_watch()
    kept = await node.sends("web", GET)
    await hears(kept, b"[]")
    # From here on the limit is short.  Both connections are used once more under it.
    monkeypatch.setattr("flightmode.api.server.https.REQUEST_S", 0.3)
    watch[1].write(b"1\r\n\n\r\n")
    kept[1].write(GET)
    await hears(kept, b"[]")
    stalled = [await node.sends("operator", each) for each in (b"", GET[:20], POST, GET + GET[:20])]
    # A header that never ends, and a body that goes on after its refusal.
    endless = (GET[:-4], POST.replace(b"100", b"9000000"))
    trickling = [await node.sends("lost", each) for each in endless]
    await asyncio.gather(*map(is_closed, stalled), *(is_closed(each, trickle=True) for each in trickling))
    assert (await node.store.read(keys.requests_prefix("main"))).entries == {}
    assert [each for each in caplog.records if each.levelname == "ERROR"] == []
    node.news.put_nowait(b"a change")
    await hears(watch, b"a change")
    kept[1].write(GET)
    await hears(kept, b" 200 ")


@pytest.mark.timing
async def test_a_silent_connection_is_closed_within_ten_seconds(node: Node) -> None:
    async with asyncio.timeout(10):
        await is_closed(await node.sends("lost", b""))


async def test_a_client_that_stays_after_its_bad_request_does_not_close_the_port(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """uvicorn closes that connection twice: for the bad body, and for the answer that it can't send any more."""
    monkeypatch.setattr("asyncio.constants.SSL_SHUTDOWN_TIMEOUT", 2 * WAIT_S)
    monkeypatch.setattr(connection_admission, "FROM_ONE_ADDRESS", 1)
    monkeypatch.setattr(connection_admission.ClientConnection, "is_idle", lambda *_: True)

    def send_bad_body() -> ssl.SSLSocket:
        plain = socket.create_connection(("127.0.0.1", node.port), WAIT_S)
        link = client_context(node.home / "web", "client").wrap_socket(plain, server_hostname="127.0.0.1")
        link.sendall(b"GET /deeds HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nno chunk\r\n")
        assert b" 400 " in link.recv()
        return link

    with await asyncio.to_thread(send_bad_body) as stays:
        await until(lambda: not any("run_asgi" in repr(each.get_coro()) for each in asyncio.all_tasks()))
        assert b" 200 " in await hears(await node.sends("new", GET), b"\r\n")
        # Read past TLS, until the server has closed the socket itself.
        while await asyncio.to_thread(socket.socket.recv, stays, 4096):
            continue


async def test_a_server_that_can_accept_no_more_ends_with_the_reason(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(asyncio.get_running_loop(), "sock_accept", lambda _: 1 / 0)
    app = make_app(Face(), MemoryStore(MemoryCluster()), "main", AccessControl(None, NAMES))
    listening = bind("127.0.0.1", 0)
    server = ApiServer(app, listening, ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    with pytest.raises(ZeroDivisionError):
        await asyncio.wait_for(server.run(), WAIT_S)


@pytest.mark.slow
async def test_a_proxy_gets_its_records_compressed_and_each_change_at_once(node: Node) -> None:
    url, prefix = f"https://127.0.0.1:{node.port}/v3", keys.cluster_prefix("main")
    connector = aiohttp.TCPConnector(ssl=client_context(node.home / "web", "client"))
    async with aiohttp.ClientSession(connector=connector, auto_decompress=False) as proxy, asyncio.timeout(WAIT_S):
        async with proxy.post(f"{url}/kv/range", json=build_range_request(prefix)) as answer:
            assert zlib.decompress(await answer.read(), wbits=31) == b"{}"
        async with proxy.post(f"{url}/watch", json=build_watch_request(prefix, 1)) as answer:
            unpacker, line = zlib.decompressobj(wbits=31), json.dumps([*range(400)]).encode() + b"\n"
            for most_bytes in (len(line) / 2, 50):
                node.news.put_nowait(line)
                packed = await answer.content.readuntil(b"\0\0\xff\xff")
                assert unpacker.decompress(packed) == line
                assert len(packed) < most_bytes
