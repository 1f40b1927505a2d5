"""The API behind real TLS on loopback: which clients get in, and which may make changes."""

import asyncio
import json
import shutil
import ssl
import warnings
from pathlib import Path

import aiohttp
import pytest
import uvicorn
from structlog.testing import capture_logs

from bench.harness.ports import free_port
from flightmode.api.server.auth import AccessControl
from flightmode.api.server.https import ApiServer
from flightmode.api.server.socket import bind
from flightmode.errors import PortTaken
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from flightmode.pki import client_context, server_context
from flightmode.proxy.traffic_report_encoding import encode_report
from flightmode.proxy.traffic_reporter import NodeReportClient
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.contract.api_over_https_setup import ask, tls, url
from tests.unit.api.app_setup import NAMES, TOKEN, Face
from tests.unit.api.apps import make_app
from tests.wait import WAIT_S, until

__all__ = ["tls", "url"]


def anonymous(tls: Path) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=tls / "ours" / "ca.crt")


async def test_a_load_balancer_without_a_certificate_may_look(url: str, tls: Path) -> None:
    assert (await ask("GET", f"{url}/primary", anonymous(tls)))[0] == 200
    assert await ask("HEAD", f"{url}/primary", anonymous(tls)) == (200, "", b"")


async def test_without_a_certificate_nothing_is_changed(url: str, tls: Path) -> None:
    assert (await ask("POST", f"{url}/resume", anonymous(tls)))[0] == 403


@pytest.mark.parametrize("stem", ["client", "node"])
async def test_a_certificate_of_the_cluster_may_change_something(url: str, tls: Path, stem: str) -> None:
    status, _, body = await ask("POST", f"{url}/resume", client_context(tls / "ours", stem))
    assert status == 202, body


@pytest.mark.slow
async def test_the_certificate_of_an_application_s_host_may_look_and_change_nothing(url: str, tls: Path) -> None:
    web = client_context(tls / "app", "client")
    assert (await ask("GET", f"{url}/primary", web))[0] == 200
    status, _, body = await ask("POST", f"{url}/resume", web)
    assert (status, b"belongs to web" in body) == (403, True)


@pytest.mark.slow
async def test_a_node_shows_what_a_proxy_has_reported(url: str, tls: Path) -> None:
    """The proxy's first node is down.  Its certificate arrives after its first attempt."""
    urls, home = [f"https://127.0.0.1:{free_port()}"], tls / "later"
    nodes, reader = (
        NodeReportClient(lambda: urls, home, "client"),
        client_context(tls / "ours", "node"),
    )
    traffic = ProxyTraffic("1", (PoolTraffic("shöp", "app", queue=PoolQueue(3, 12.5, why="timed out")),))
    try:
        with capture_logs() as logged:
            assert not await nodes.post_to_all(encode_report(traffic), WAIT_S)
            shutil.copytree(tls / "foreign", home)
            urls.append(url)
            assert not await nodes.post_to_all(encode_report(traffic), WAIT_S)
            shutil.copytree(tls / "app", home, dirs_exist_ok=True)
            assert await nodes.post_to_all(encode_report(traffic), WAIT_S)
            (home / "client.key").write_text("half a k")
            assert await nodes.post_to_all(encode_report(traffic), WAIT_S)
    finally:
        await nodes.close()
    assert [each["event"] for each in logged if "reports" in each["event"]] == [
        "no node takes this proxy's reports",
        "a node takes this proxy's reports again",
    ]
    (heard,) = json.loads((await ask("GET", f"{url}/traffic", reader))[2])["proxies"]
    assert (heard["proxy"], heard["traffic"]) == (
        "web",
        json.loads(encode_report(traffic))["traffic"],
    )
    (short,) = json.loads((await ask("GET", f"{url}/clients", reader))[2])["proxies"]
    assert {"proxy": "web", "waits_s": 12.5, "why": "timed out"}.items() <= short.items()


async def test_the_token_may_change_something(url: str, tls: Path) -> None:
    headers = {"Authorization": f"Bearer {TOKEN}"}
    assert (await ask("POST", f"{url}/resume", anonymous(tls), headers=headers))[0] == 202


async def test_a_certificate_of_another_cluster_does_not_get_in(url: str, tls: Path) -> None:
    context = client_context(tls / "foreign", "client")
    context.load_verify_locations(tls / "ours" / "ca.crt")
    with pytest.raises((aiohttp.ClientError, ssl.SSLError, ConnectionError)):
        await ask("GET", f"{url}/primary", context)


async def test_who_does_not_know_our_authority_does_not_trust_us(url: str) -> None:
    with pytest.raises(aiohttp.ClientConnectorCertificateError):
        await ask("GET", f"{url}/primary", ssl.create_default_context())


async def test_plain_http_is_not_served(url: str, tls: Path) -> None:
    with pytest.raises((aiohttp.ClientError, ConnectionError)):
        await ask("GET", f"http{url.removeprefix('https')}/primary", anonymous(tls))


async def test_old_tls_is_not_served(url: str, tls: Path) -> None:
    old = anonymous(tls)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        old.minimum_version = ssl.TLSVersion.TLSv1
        old.maximum_version = ssl.TLSVersion.TLSv1_1
    with pytest.raises((aiohttp.ClientError, ssl.SSLError, ConnectionError)):
        await ask("GET", f"{url}/primary", old)


async def is_answered(url: str, tls: Path) -> bool:
    try:
        return (await ask("GET", f"{url}/primary", anonymous(tls)))[0] == 200
    except aiohttp.ClientError, OSError:
        return False


@pytest.mark.slow
async def test_a_crowd_that_asks_nothing_keeps_nobody_out(url: str, tls: Path) -> None:
    port = int(url.rpartition(":")[2])
    # Connect all at once, so that an evicted connection is still open when the next ones arrive.
    crowd = await asyncio.gather(
        *(asyncio.open_connection("127.0.0.1", port, ssl=anonymous(tls)) for _ in range(300)),
        return_exceptions=True,
    )
    try:
        await until(lambda: is_answered(url, tls), "a request is answered")
    finally:
        for each in crowd:
            if isinstance(each, tuple):
                each[1].transport.abort()


async def test_an_agent_that_ends_gives_its_port_back(tls: Path) -> None:
    app = make_app(Face(), MemoryStore(MemoryCluster()), "main", AccessControl(None, NAMES))
    port = free_port()
    listening = bind("127.0.0.1", port)
    context = server_context(tls / "ours", client_required=False)
    serving = asyncio.create_task(ApiServer(app, listening, context).run())
    assert (await ask("GET", f"https://127.0.0.1:{port}/health", anonymous(tls)))[0] == 200
    serving.cancel()
    with pytest.raises(asyncio.CancelledError):
        await asyncio.wait_for(serving, WAIT_S)
    bind("127.0.0.1", port).close()


@pytest.mark.slow
async def test_an_idle_server_wakes_once_a_second_and_still_stops_at_once(
    tls: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop, ticks_s, on_tick = asyncio.get_running_loop(), list[float](), uvicorn.Server.on_tick

    async def note_tick(server: uvicorn.Server, counter: int) -> bool:
        ticks_s.append(loop.time())
        return await on_tick(server, counter)

    monkeypatch.setattr(uvicorn.Server, "on_tick", note_tick)
    app = make_app(Face(), MemoryStore(MemoryCluster()), "main", AccessControl(None, NAMES))
    server = ApiServer(app, bind("127.0.0.1", 0), server_context(tls / "ours", client_required=False))
    serving = asyncio.create_task(server.run())
    await until(lambda: len(ticks_s) >= 2)
    server.stop()
    seen = len(ticks_s)
    for _ in range(10):
        await asyncio.sleep(0)
    assert len(ticks_s) == seen + 1, "the stop has woken it"
    await asyncio.wait_for(serving, WAIT_S)
    assert ticks_s[1] - ticks_s[0] > 0.9


def test_a_taken_port_is_named() -> None:
    first = bind("127.0.0.1", 0)
    port = first.getsockname()[1]
    try:
        with pytest.raises(PortTaken, match=f"127.0.0.1 port {port}: Address already in use"):
            bind("127.0.0.1", port)
    finally:
        first.close()


def test_an_address_of_another_machine_is_named() -> None:
    with pytest.raises(PortTaken, match="Cannot assign requested address"):
        bind("192.0.2.1", 8008)
