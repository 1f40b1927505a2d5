"""Each daemon starts the parts that it builds, and gives each one the right source."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse_config
from flightmode.config.derived.derived_values import api_url
from flightmode.daemon import entry, proxy, steward
from flightmode.model.drills.drill_fault import DrillFaultKind, FaultOrder
from flightmode.model.web.entry import EntryOrders, EntryReport, EntryRequests
from flightmode.node_client import NodeApiClient, NodeReply
from flightmode.parts.history.hooks import steward as history
from flightmode.parts.history.steward import status_page_duty_factory as status_page_duty
from flightmode.pki import CertificateAuthority
from flightmode.proxy.rust_proxy_settings import ProxyPaths
from tests.unit.daemon.duties.alert_duties_setup import PLACES
from tests.unit.operations.people_setup import TOML
from tests.unit.steward.status_page_setup import SECTION
from tests.wait import until


async def test_the_steward_records_while_its_duties_run_and_stops_before_its_store_closes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def record(*_: object) -> None:
        happened.append("records")
        try:
            await asyncio.Event().wait()
        finally:
            happened.append("has stopped")

    async def run() -> None:
        await asyncio.sleep(0)
        happened.append("duties end")

    happened: list[str] = []
    store = Mock(close=AsyncMock(side_effect=lambda: happened.append("store closed")))
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", Mock())
    duty = Mock(close=AsyncMock(side_effect=lambda: happened.append("duty closed")))
    monkeypatch.setattr(steward, "open_store", lambda *_: store)
    monkeypatch.setattr(steward, "build_duties", lambda *_: (duty,))
    monkeypatch.setattr(steward, "Steward", lambda *_: Mock(run=run))
    monkeypatch.setattr(history, "_build_and_run_recorder", recorder := Mock(side_effect=record))
    config = parse_config(TOML + PLACES, base=tmp_path)
    await steward._run_until_major_upgrade(config, "wit", tmp_path / "flightmode.toml")
    assert happened == ["records", "duties end", "has stopped", "duty closed", "store closed"]
    setup = recorder.call_args.args[0]
    assert (setup.config, setup.node) == (config, "wit")
    assert setup.store._store is store


async def test_the_entry_makes_and_ends_the_fault_of_its_latest_orders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    controller, faults = Mock(observers=[], run=AsyncMock()), AsyncMock()
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", Mock())
    monkeypatch.setattr(entry, "load_entry_settings", lambda _: Mock(state_dir=tmp_path))
    monkeypatch.setattr(entry, "load_anycast_hook", lambda *_: None)
    monkeypatch.setattr(entry, "EntryController", lambda *_: controller)
    monkeypatch.setattr(entry, "local_fault_client", lambda: faults)
    await entry.run_controller(tmp_path)
    (observe, _), order = controller.observers, FaultOrder(DrillFaultKind.ENTRY, "d1", 20)
    for controller.orders in (EntryOrders(1, fault=order), EntryOrders(2, fault_ended="d1")):
        report = observe(EntryReport("web"), Mock(), EntryRequests())
        await asyncio.sleep(0)
    faults.inject_fault.assert_awaited_once_with(order)
    faults.end_fault.assert_awaited_once_with("d1")
    assert report.fault_made == "d1"


@pytest.mark.parametrize(
    ("tls_stem", "has_systemd", "asks_apt"), [("node", True, False), ("client", True, True), ("client", False, False)]
)
async def test_the_proxy_runs_each_part_and_closes_each_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, tls_stem: str, has_systemd: bool, asks_apt: bool
) -> None:
    runs, closes = (
        ("ClusterWatcher", "TrafficReporter", "StopConfirmer", "IdleProber", "WriterSupervisor"),
        ("NodeReportClient", "WriterOrdersClient"),
    )
    parts = {name: AsyncMock() for name in (*runs, *closes, "TakeoverServer")}
    for name, part in parts.items():
        monkeypatch.setattr(proxy, name, Mock(return_value=part))
    parts["ClusterWatcher"].run.side_effect = asyncio.Event().wait
    monkeypatch.setattr(proxy, "build_store_factory", Mock())
    monkeypatch.setattr(proxy.ProxyProcess, "_start_metrics_server", Mock())
    monkeypatch.setattr(proxy.ProxyProcess, "_consume_events", AsyncMock())
    monkeypatch.setattr(proxy, "is_systemd_service", lambda: has_systemd)
    monkeypatch.setattr(proxy, "watch_system_updates", watch := AsyncMock())
    config, places = parse_config(TOML), ProxyPaths(tmp_path, tls_stem, tmp_path, tmp_path / "run")
    running = proxy.ProxyProcess(Mock(), lambda: config, places, config)
    serving = asyncio.create_task(running.serve())
    try:
        await until(lambda: parts["TakeoverServer"].offer_takeover.await_count)
        # The first report waits for a look at the application.
        await until(lambda: parts["TrafficReporter"].run.await_count)
    finally:
        serving.cancel()
        await asyncio.wait({serving})
        await running.shut_down()
    assert [name for name in runs if not parts[name].run.await_count] == []
    assert [name for name in closes if not parts[name].close.await_count] == []
    reports_to = [call.args[1] for call in watch.await_args_list]
    assert reports_to == ([parts["TrafficReporter"].set_system_updates] if asks_apt else [])


async def test_the_status_page_asks_each_node_at_its_own_address_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a node that is cut off would take its own answer for those of the others."""
    monkeypatch.setattr(status_page_duty, "StatusPageDuty", made := Mock())
    monkeypatch.setattr(NodeApiClient, "get", fetch := AsyncMock(return_value=NodeReply(0, b"", "silent")))
    CertificateAuthority.create("shop").issue_node("wit", ["127.0.0.1"]).save(tmp_path / "tls", "node")
    config = parse_config(TOML + PLACES + SECTION, base=tmp_path)
    status_page_duty.build_status_page_duty(config, "wit")
    me, _, _, _, cluster, nodes, _ = made.call_args.args
    assert (me, list(nodes)) == ("wit", list(config.nodes))
    for client, names in ((cluster, ["wit", "ams", "fra"]), *((nodes[n], [n]) for n in nodes)):
        fetch.reset_mock()
        await client.ask("")
        asked = [each.args[0] for each in fetch.await_args_list]
        assert asked == [api_url(config, name) for name in names]
