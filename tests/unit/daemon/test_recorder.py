"""The steward's recorder reads this node's sources, and writes the file that the API reads."""

import asyncio
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from flightmode.config import locations_of, parse_config
from flightmode.daemon.factories import postgres_config
from flightmode.errors import RecordUnavailable
from flightmode.model.cluster.audit_log import AuditEntry, AuditLogRecord
from flightmode.model.monitoring.history_record import FILE, HistoryEvent, HistoryEventKind
from flightmode.parts.history.hooks import steward as history_recorder
from flightmode.parts.history.recorder.reader import RecordReader
from flightmode.pki import CertificateAuthority
from flightmode.steward.hooks import StewardSetup
from flightmode.steward.loop import StewardClocks
from flightmode.store import codec, keys
from flightmode.store.port import Put
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.unit.daemon.duties.alert_duties_setup import PLACES
from tests.unit.operations.people_setup import TOML
from tests.unit.views import WALL_S
from tests.wait import until


@pytest.mark.parametrize(("node", "peers"), [("ams", {"fra", "wit"}), ("wit", {"ams", "fra"})])
async def test_a_node_s_facts_reach_its_record(
    node: str, peers: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    nodes = AsyncMock(**{"fetch_changes.return_value": None, "fetch_latest_sample.return_value": None})
    monkeypatch.setattr(history_recorder, "HttpsRecordClient", lambda *_: nodes)
    CertificateAuthority.create("shop").issue_node(node, ["127.0.0.1"]).save(tmp_path / "tls", "node")
    config, store = parse_config(TOML + PLACES, base=tmp_path), MemoryStore(MemoryCluster())
    deeds = AuditLogRecord((AuditEntry("jo", "pause", WALL_S),))
    await store.commit((), (Put(keys.audit_log("shop"), codec.dump(deeds)),))
    reader = RecordReader(locations_of(config, node).state_dir / FILE, node, lambda: WALL_S)

    def events() -> tuple[HistoryEvent, ...]:
        try:
            return reader.read_record_page(0, WALL_S).events
        except RecordUnavailable:
            return ()

    clocks = StewardClocks(lambda: 100.0, lambda: WALL_S)
    setup = StewardSetup(config, node, store, lambda: postgres_config(config, node))
    recording = asyncio.create_task(history_recorder.run_recorder(setup, clocks))
    try:
        found = await until(events)
    finally:
        recording.cancel()
        await asyncio.wait({recording})
    assert [each.wall_s for each in found if each.code == "machine"] == [WALL_S - 100]
    assert HistoryEventKind.AUDIT_ENTRY in {each.kind for each in found}
    assert {each.args[0] for each in nodes.fetch_latest_sample.await_args_list} == peers
    nodes.close.assert_awaited_once()
