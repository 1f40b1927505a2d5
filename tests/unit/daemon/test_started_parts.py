"""Each daemon starts the parts that it builds, and gives each one the right source."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest

from flightmode.config import parse
from flightmode.config.derive import api_url
from flightmode.config.plain import plain
from flightmode.daemon import entry, proxy, status_page_duty, steward
from flightmode.model.entry import EntryReport, Orders, Wishes
from flightmode.model.fault import Fault, FaultOrder
from flightmode.pki import Authority
from flightmode.proxy.settings import Places
from flightmode.steward.alerts import status_client
from tests.unit.daemon.test_alert_duties import PLACES
from tests.unit.operations.test_people import TOML
from tests.unit.steward.test_status_page import SECTION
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
    monkeypatch.setattr(steward, "open_store", lambda *_: store)
    monkeypatch.setattr(steward, "duties_of", lambda *_: ())
    monkeypatch.setattr(steward, "Steward", lambda *_: Mock(run=run))
    monkeypatch.setattr(steward, "record", recorder := Mock(side_effect=record))
    config = plain(parse(TOML + PLACES, base=tmp_path))
    await steward._serve(config, "wit")
    assert happened == ["records", "duties end", "has stopped", "store closed"]
    assert recorder.call_args.args[:2] == (config, "wit")
    assert recorder.call_args.args[2]._store is store


async def test_the_entry_makes_and_ends_the_fault_of_its_latest_orders(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    controller, faults = Mock(observers=[], run=AsyncMock()), AsyncMock()
    monkeypatch.setattr(asyncio.get_running_loop(), "add_signal_handler", Mock())
    monkeypatch.setattr(entry, "settings_of", lambda _: Mock(state_dir=tmp_path))
    monkeypatch.setattr(entry, "anycast_hook", lambda *_: None)
    monkeypatch.setattr(entry, "Controller", lambda *_: controller)
    monkeypatch.setattr(entry, "own_faults", lambda: faults)
    await entry.control(tmp_path)
    (observe,), order = controller.observers, FaultOrder(Fault.ENTRY, "d1", 20)
    for controller.orders in (Orders(1, fault=order), Orders(2, fault_ended="d1")):
        report = observe(EntryReport("web"), Mock(), Wishes())
        await asyncio.sleep(0)
    faults.make.assert_awaited_once_with(order)
    faults.end.assert_awaited_once_with("d1")
    assert report.fault_made == "d1"


async def test_the_proxy_runs_each_part_and_closes_each_connection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    runs, closes = (
        ("Watcher", "Reporter", "Confirmer", "Prober", "FollowOrders"),
        ("Nodes", "AnyNode"),
    )
    parts = {name: AsyncMock() for name in (*runs, *closes, "RunningProxy")}
    for name, part in parts.items():
        monkeypatch.setattr(proxy, name, Mock(return_value=part))
    parts["Watcher"].run.side_effect = asyncio.Event().wait
    monkeypatch.setattr(proxy, "way_to_store", Mock())
    monkeypatch.setattr(proxy.Running, "_expose", Mock())
    monkeypatch.setattr(proxy.Running, "_heed", AsyncMock())
    config, places = parse(TOML), Places(tmp_path, "node", tmp_path, tmp_path / "run")
    running = proxy.Running(Mock(), lambda: config, places, config)
    serving = asyncio.create_task(running.serve())
    try:
        await until(lambda: parts["RunningProxy"].offer.await_count)
        # The first report waits for a look at the application.
        await until(lambda: parts["Reporter"].run.await_count)
    finally:
        serving.cancel()
        await asyncio.wait({serving})
        await running.end()
    assert [name for name in runs if not parts[name].run.await_count] == []
    assert [name for name in closes if not parts[name].close.await_count] == []


async def test_the_status_page_asks_each_node_at_its_own_address_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a node that is cut off would take its own answer for those of the others."""
    monkeypatch.setattr(status_page_duty, "PushPage", made := Mock())
    monkeypatch.setattr(status_client, "_json", fetch := AsyncMock(return_value=None))
    Authority.create("shop").issue_node("wit", ["127.0.0.1"]).save(tmp_path / "tls", "node")
    config = parse(TOML + PLACES + SECTION, base=tmp_path)
    status_page_duty.status_page_duty(plain(config), "wit")
    me, _, _, _, cluster, nodes, _ = made.call_args.args
    assert (me, list(nodes)) == ("wit", list(config.nodes))
    for client, names in ((cluster, ["wit", "ams", "fra"]), *((nodes[n], [n]) for n in nodes)):
        fetch.reset_mock()
        await client.ask("")
        asked = [each.args[1] for each in fetch.await_args_list]
        assert asked == [api_url(config, name) for name in names]
