"""The proxy's process reports to a node what its clients got.  The database is a scripted one."""

import asyncio
import json
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest

from bench.harness.ports import free_port
from flightmode.config import parse_config
from flightmode.daemon.proxy import ProxyProcess
from flightmode.model.traffic.proxy_traffic import IdleProbeResult
from flightmode.pki import client_context
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from flightmode.proxy.traffic_reporter import NodeReportClient, TrafficReporter
from tests.contract.api_over_https_setup import ask, tls, url
from tests.contract.proxy_reports_setup import toml
from tests.integration.proxy.frames import (
    HOST,
    READY_IDLE,
    SSL_REQUEST,
    Sham,
    Wire,
    client,
    frame,
    query,
    sham,
    startup,
)
from tests.integration.proxy.in_process import InProcess, in_process
from tests.integration.proxy.stage import PATIENT_LOGINS
from tests.wait import until, until_blocking

__all__ = ["tls", "url"]


def script(wire: Wire, _: Sham) -> None:
    """Fail `SELECT broken`, die at an UPDATE, hang at `SELECT hangs`, and answer the rest."""
    while (message := wire.next())[0] == "Q" and not message[1].startswith(b"UPDATE"):
        if message[1].startswith(b"SELECT broken"):
            error = b"SERROR\0VERROR\0CXX001\0Minvalid page\0Da customer's row\0\0"
            wire.send(frame(b"E", error), READY_IDLE)
        elif not message[1].startswith(b"SELECT hangs"):
            wire.send(frame(b"C", b"SELECT 0\0"), READY_IDLE)


@pytest.fixture
def here() -> Iterator[InProcess]:
    with sham(script) as server, in_process(server.port) as made:
        yield made


def test_the_errors_of_the_server_and_of_the_proxy_are_counted(here: InProcess) -> None:
    with client(here.port) as app:
        for sql in ("SELECT 1", "SELECT broken", "UPDATE t SET a = 1", "SELECT 1"):
            app.ask(query(sql))
        here.elect(None)
        here.reload(times={"hold_for_s": 0.01})
        app.ask(query("SELECT 1"))
    assert (here.pool().succeeded, here.errors()) == (2, {"XX001": 1, "08007": 1, "57P03": 1})
    assert "customer" not in here.proxy.stats()


def test_statements_and_waits_have_an_age(here: InProcess) -> None:
    here.reload(databases={"*": {"pool_size": 1}}, times=PATIENT_LOGINS)
    with client(here.port) as first, client(here.port) as second:
        first.send(query("SELECT hangs"))
        until_blocking(lambda: here.pool().queue.oldest_statement_s, "the statement has an age")
        second.send(query("SELECT 1"))
        until_blocking(lambda: here.pool().queue.oldest_wait_s, "the wait has an age")
        assert (here.pool().queue.waiting, here.pool().queue.stalled) == (1, 0)
    until_blocking(lambda: '"clients":0' in here.proxy.stats(), "both have left")
    assert here.errors() == {}, "they have not waited for long"


def test_only_a_connection_that_asks_to_log_in_is_a_failed_login(here: InProcess) -> None:
    here.reload(auth={"rules": [{"type": "host", "user": "checker", "method": "scram-sha-256"}]})
    junk = (b"GET / HTTP/1.1\r\n\r\n", SSL_REQUEST * 3, startup(user="checker") + frame(b"X"))
    for said in (*junk, startup(user="ada"), startup(application_name="psql")):
        with socket.create_connection((HOST, here.port)) as connection:
            connection.sendall(said)
            assert Wire(connection).is_closed()
    failed = until_blocking(lambda: here.sample().refused, holds=lambda found: len(found) > 1)
    assert [(each.sqlstate, each.count, each.by_hand) for each in failed] == [
        ("28000", 1, False),
        ("28000", 1, True),
    ]
    assert 'user "ada"' in failed[0].message


async def reports(url: str, tls: Path) -> list[dict[str, Any]]:
    """The node's clock stands still, so only a new query string gets past its cache."""
    reader = client_context(tls / "ours", "node")
    body = (await ask("GET", f"{url}/traffic?{uuid4()}", reader))[2]
    return [each["traffic"] for each in json.loads(body)["proxies"] if each["traffic"]]


@pytest.mark.slow
async def test_a_running_proxy_reports_past_a_hung_node_and_says_when_it_leaves(
    here: InProcess, url: str, tls: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("flightmode.proxy.traffic_reporter._WITHIN_S", 600.0)
    monkeypatch.setattr("flightmode.proxy.traffic_reporter._LAST_WITHIN_S", 600.0)
    with client(here.port) as app:
        app.ask(query("SELECT 1"))
        app.ask(query("SELECT broken"))
    with socket.create_server((HOST, 0)) as hung:
        ports = {"fra": hung.getsockname()[1], "ams": url.rpartition(":")[2], "wit": free_port()}
        config = parse_config(toml(here.port, ports))
        places = ProxyPaths(tls / "app", "client", tmp_path, tmp_path)
        running = ProxyProcess(here.proxy, lambda: config, places, config)
        serving = asyncio.create_task(running.serve())
        try:
            (first,) = await until(lambda: reports(url, tls), "the first report")
        finally:
            hung.close()
            serving.cancel()
            with suppress(asyncio.CancelledError):
                await serving
            await running.shut_down()
    (pool,) = first["pools"]
    assert (pool["succeeded"], pool["failures"][0]["message"]) == (1, "invalid page")
    (last,) = await reports(url, tls)
    assert (first["leaving"], last["leaving"]) == (False, True)
    assert first["process"] == last["process"] != ""


@pytest.mark.slow
async def test_an_idle_proxy_reports_that_its_probe_fails(
    url: str, tls: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("traffic_reporter", "probe_primary_when_idle"):
        monkeypatch.setattr(f"flightmode.proxy.{module}.EVERY_S", 0.05)
    ports = {"ams": url.rpartition(":")[2], "fra": free_port(), "wit": free_port()}
    with in_process(server_port=free_port()) as here:
        config = parse_config(toml(here.port, ports))
        places = ProxyPaths(tls / "app", "client", tmp_path, tmp_path)
        running = ProxyProcess(here.proxy, lambda: config, places, config)
        serving = asyncio.create_task(running.serve())
        try:
            (report,) = await until(
                lambda: reports(url, tls),
                holds=lambda found: any(each["probed"]["why"] for each in found),
            )
        finally:
            serving.cancel()
            with suppress(asyncio.CancelledError):
                await serving
            await running.shut_down()
    assert "refused" in report["probed"]["why"]


@pytest.mark.slow
async def test_the_sums_of_only_some_threads_are_not_reported(here: InProcess, url: str, tls: Path) -> None:
    nodes, probed = (
        NodeReportClient(lambda: [url], tls / "app", "client"),
        IdleProbeResult(20.0, "timed out"),
    )
    try:
        await TrafficReporter(here.proxy.stats, 2, nodes, lambda _: probed, lambda: 5.0).send_report()
        assert await reports(url, tls) == []
        await TrafficReporter(here.proxy.stats, 1, nodes, lambda _: probed, lambda: 5.0).send_report()
    finally:
        await nodes.close()
    (report,) = await reports(url, tls)
    assert report["probed"] == {"failing_s": 20.0, "why": "timed out"}
    assert report["server_library"] == {"is_off": False, "crashed_on": [], "failures": []}
