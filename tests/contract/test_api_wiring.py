"""The API's daemon gives each of its parts what it needs.  It runs in this process."""

import asyncio
import json
import socket
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from dataclasses import asdict
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from bench.harness.ports import free_port
from flightmode.api.server.socket import bind
from flightmode.api.state.agent_snapshot import AgentSnapshot, AgentStateMirror, ApiSetup, encode_frame
from flightmode.api.state.agent_state_interface import DecisionSummary
from flightmode.config import Config, locations_of, parse_config
from flightmode.config.cache import CacheTable
from flightmode.config.derived.derived_values import api_url
from flightmode.daemon import api
from flightmode.daemon.factories import build_key_reader
from flightmode.errors import NodeUnreachable
from flightmode.model.app.cache import DUTY, CacheReport
from flightmode.model.cluster.decision import Decision
from flightmode.model.cluster.decision_memory import DecisionMemory
from flightmode.model.cluster.signing_keys import ORDER_KEY
from flightmode.model.monitoring.history_feed_messages import NEWS_PATH, RecordNews
from flightmode.model.monitoring.history_record import FILE, HistoryEvent, HistoryEventKind, HistoryPage
from flightmode.model.traffic.proxy_traffic import PoolQueue, PoolTraffic, ProxyTraffic
from flightmode.model.web.entry import REPORT_PATH, EntryOrders, EntryReport, EntryRequests, MachineDrain
from flightmode.parts.dashboard.api.node_sources import NodeSources
from flightmode.parts.entry.state.records import EntryRecords
from flightmode.parts.history.recorder.writer import RecordBatch, RecordWriter
from flightmode.pki import CertificateAuthority, client_context
from flightmode.pki.entry_certificates import issue_entry_certificate
from flightmode.pki.passwords import create_missing_secrets
from flightmode.store import codec, keys
from flightmode.store.port import Put
from flightmode.store.signed_store import SignedStore
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.contract.api_over_https_setup import ask
from tests.contract.proxy_reports_setup import toml
from tests.unit.caches import REPLICA, seen
from tests.unit.daemon.drill_wiring_setup import BACKUP, SCHEDULE
from tests.unit.views import NOW_S, WALL_S, view
from tests.wait import until

EXPECTS = """
[tls]
directory = "tls"
[secrets]
directory = "secrets"
[paths]
state_dir = "{node}/state"
[alerts]
background_roles = ["batch"]
[websites.shop]
url = "https://shop.example"
[provision.apps.web]
host = "10.9.9.1"
[provision.apps.new]
host = "10.9.9.2"
"""
ENTRY = """
[entry]
domains = ["shop.example"]
certificate = "own"
"""


@asynccontextmanager
async def node(config: Config, name: str, *tales: DecisionSummary) -> AsyncIterator[str]:
    """Serve as the API's process does, and yield the URL."""
    create_missing_secrets(locations_of(config, name).secrets_dir, (ORDER_KEY,))
    ours, theirs = socket.socketpair()
    picture = AgentSnapshot(view(), Decision("serve", "", (), DecisionMemory(), 0.5), 0, tales)
    with ours, bind("127.0.0.1", config.nodes[name].api_port) as listening:
        ours.sendall(encode_frame(ApiSetup(config, name)) + encode_frame(picture))
        serving = asyncio.create_task(api._serve(theirs, listening))
        try:
            yield api_url(config, name)
        finally:
            ours.shutdown(socket.SHUT_WR)
            await serving


async def test_a_new_node_judges_by_its_settings_and_by_what_its_peers_have_heard(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(AgentStateMirror, "now_s", lambda _: NOW_S)
    monkeypatch.setattr(api, "provisioned_wall_s", lambda: WALL_S - 60)
    authority = CertificateAuthority.create("main")
    authority.issue_node("ams", ["127.0.0.1"]).save(tmp_path / "tls", "node")
    authority.issue_client("web").save(tmp_path / "tls", "client")
    ports: dict[str, object] = {name: free_port() for name in ("ams", "fra", "wit")}
    config = parse_config(toml(free_port(), ports) + EXPECTS, base=tmp_path)
    web, waits = client_context(tmp_path / "tls", "client"), PoolQueue(3, 20.0)
    pools = PoolTraffic("shop", "app", queue=waits), PoolTraffic("jobs", "batch", queue=waits)
    report = {"traffic": asdict(ProxyTraffic("1", pools))}

    async with node(config, "fra") as fra:
        assert (await ask("POST", f"{fra}/traffic", web, json=report))[0] == 204
        async with node(config, "ams") as ams:

            async def status() -> Any:
                """The node's clock stands still, so only a new query gets past its cache."""
                return json.loads((await ask("GET", f"{ams}/status?{time.time_ns()}", web))[2])

            found = await until(status, holds=lambda each: each.get("customers") == "hurt")
    said = [each["what"] for each in found["findings"]]
    assert len(said) == 3, said
    assert said[0].startswith("in database shop on web, 3 clients have waited")
    assert any("the proxy on new has not reported yet" in each for each in said)
    assert any("your website shop" in each for each in said)


async def test_an_entry_gets_the_drain_that_another_node_has_stored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = MemoryStore(MemoryCluster())
    monkeypatch.setattr(store, "make_proxy_relay", Mock(), raising=False)
    monkeypatch.setattr(api, "open_store", lambda *_: store)
    authority, apps = CertificateAuthority.create("main"), CertificateAuthority.create("apps")
    authority.issue_node("ams", ["127.0.0.1"]).save(tmp_path / "tls", "node")
    (tmp_path / "tls" / "apps.crt").write_bytes(apps.pem)
    issue_entry_certificate(apps, authority, "web", tmp_path / "entry")
    ports: dict[str, object] = {name: free_port() for name in ("ams", "fra", "wit")}
    config = parse_config(toml(free_port(), ports) + EXPECTS + ENTRY, base=tmp_path)
    web = client_context(tmp_path / "entry", "client")
    records = EntryRecords(SignedStore(store, "main", build_key_reader(config, "fra")), "main")
    report, drained = (
        {"report": codec.to_data(EntryReport("web"))},
        EntryRequests((MachineDrain("web"),)),
    )

    async with node(config, "ams") as ams:

        async def wishes() -> EntryRequests | None:
            _, _, body = await ask("POST", f"{ams}{REPORT_PATH}", web, json=report)
            orders = json.loads(body)["orders"]
            return None if orders is None else codec.from_data(EntryOrders, orders).wishes

        await until(wishes, equals=EntryRequests())
        await records.compare_and_swap((await records.read()).wishes, drained)
        await until(wishes, equals=drained)


async def test_status_shows_that_the_steward_has_found_no_primary_of_the_cache(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, report = MemoryStore(MemoryCluster()), CacheReport(WALL_S, seen(REPLICA))
    await store.commit((), (Put(keys.duty_report("main", DUTY), codec.dump(report)),))
    monkeypatch.setattr(store, "make_proxy_relay", Mock(), raising=False)
    monkeypatch.setattr(api, "open_store", lambda *_: store)
    monkeypatch.setattr(AgentStateMirror, "now_s", lambda _: NOW_S)
    CertificateAuthority.create("main").issue_node("ams", ["127.0.0.1"]).save(tmp_path / "tls", "node")
    ports: dict[str, object] = {name: free_port() for name in ("ams", "fra", "wit")}
    config = parse_config(toml(free_port(), ports) + EXPECTS, base=tmp_path)
    # `parse_config` refuses a cache on nodes that share an address.
    config = config.model_copy(update={"cache": CacheTable(memory_mb=64)})
    tls = client_context(tmp_path / "tls", "node")

    async with node(config, "ams") as ams:

        async def codes() -> list[str]:
            _, _, body = await ask("GET", f"{ams}/status?{time.time_ns()}", tls)
            return [each["code"] for each in json.loads(body)["findings"]]

        await until(codes, holds=lambda found: "FM780" in found)


def alone(home: Path, monkeypatch: pytest.MonkeyPatch, more: str = "") -> Config:
    """Return a cluster whose store is in memory, with a certificate for ams."""
    store = MemoryStore(MemoryCluster())
    monkeypatch.setattr(store, "make_proxy_relay", Mock(), raising=False)
    monkeypatch.setattr(api, "open_store", lambda *_: store)
    monkeypatch.setattr(AgentStateMirror, "now_s", lambda _: NOW_S)
    CertificateAuthority.create("main").issue_node("ams", ["127.0.0.1"]).save(home / "tls", "node")
    ports: dict[str, object] = {name: free_port() for name in ("ams", "fra", "wit")}
    return parse_config(toml(free_port(), ports) + EXPECTS + more, base=home)


async def test_the_agent_s_decisions_reach_the_steward_and_its_record_is_served(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config, deed = (
        alone(tmp_path, monkeypatch),
        HistoryEvent(WALL_S, HistoryEventKind.AUDIT_ENTRY, "jo paused"),
    )
    tls = client_context(tmp_path / "tls", "node")
    with closing(RecordWriter(locations_of(config, "ams").state_dir / FILE)) as writer:
        writer.write(RecordBatch(events=[deed]), WALL_S)

    async with node(config, "ams", DecisionSummary(WALL_S, "promote", "fra is silent", None, ())) as ams:
        _, _, news = await ask("POST", f"{ams}{NEWS_PATH}", tls, json={})
        _, _, record = await ask("GET", f"{ams}/record?from={WALL_S}&to={WALL_S}", tls)
    events = codec.from_data(RecordNews, json.loads(news)).events
    assert [each.text for each in events if each.kind == HistoryEventKind.DECISION] == ["fra is silent"]
    assert codec.from_data(HistoryPage, json.loads(record)).events == (deed,)


async def test_the_api_knows_when_the_next_drill_is_due(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = alone(tmp_path, monkeypatch, BACKUP + SCHEDULE)
    async with node(config, "ams") as ams:
        _, _, body = await ask("GET", f"{ams}/drills", client_context(tmp_path / "tls", "node"))
    assert json.loads(body)["next_wall_s"] % 86400 == 3 * 3600


async def test_the_page_asks_the_node_that_it_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    config = alone(tmp_path, monkeypatch)
    monkeypatch.setattr(api, "start_parts", started := Mock(wraps=api.start_parts))
    async with node(config, "ams") as ams, node(config, "fra"):
        await ask("GET", f"{ams}/health", client_context(tmp_path / "tls", "node"))
        sources = NodeSources(started.call_args_list[0].args[1])
        for name in ("ams", "fra"):
            assert (await sources.get_from_node(name, "/record/latest"))["node"] == name
        with pytest.raises(NodeUnreachable, match="wit does not answer"):
            await sources.get_from_node("wit", "/record/latest")
        assert (await sources.preflight_expectations()).websites == ("shop",)


@pytest.mark.parametrize(("more", "is_lacking"), [("", True), ("[backup]\nrequired = false\n", False)])
async def test_the_metrics_name_missing_backups_unless_the_file_wants_none(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, more: str, is_lacking: bool
) -> None:
    async with node(alone(tmp_path, monkeypatch, more), "ams") as ams:
        status, _, body = await ask("GET", f"{ams}/metrics", client_context(tmp_path / "tls", "node"))
    assert status == 200
    assert ('flightmode_lacking{code="FM965"' in body.decode()) is is_lacking
