"""This version reads the files and etcd records that an earlier release's agent left.

Each of two folders in `tests/stored_data/` has them, from a cluster that ran the commit of its name.
For 29227828, that commit's codec made the requests, the outcome and `paused.json`, because they last only a moment.
"""

import json
from dataclasses import replace
from pathlib import Path

import pytest

from flightmode.agent.journal_replay import replay_journal
from flightmode.config import parse_config, policy_of
from flightmode.model.cluster.cluster_state import ClusterState, CommitMode, RequestKind, RequestOutcome
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.postgres.settings import PostgresPeer, ReplicationSettings, parse_replication_settings
from flightmode.store import codec, keys
from flightmode.store.port import Put
from flightmode.store.read_freshness_tracker import StoreViewTracker
from simulator.memory.store import MemoryCluster, MemoryStore
from tests.stored_data.compare import STORED
from tests.unit.postgres.sample_node import CONFIG

VERSIONS = [STORED / "eba9a44", STORED / "29227828"]

pytestmark = pytest.mark.parametrize("room", VERSIONS, ids=lambda room: str(room.name))


async def test_what_stands_in_etcd_is_read_whole(room: Path) -> None:
    cluster = MemoryCluster()
    store = MemoryStore(cluster)
    entries = json.loads((room / "etcd.json").read_text())
    await store.commit((), tuple(Put(key, value.encode()) for key, value in entries.items()))
    view = await StoreViewTracker(store, "demo", lambda: 0.0).read()
    assert view.unreadable == ()
    assert view.state is not None
    assert (view.state.leader, view.state.mode, view.state.sync) == (
        "ams",
        CommitMode.SYNC,
        ("fra",),
    )
    found = {seen.member.name: seen.member.run for seen in view.members}
    assert found == {
        "ams": PostgresRunState.PRIMARY,
        "fra": PostgresRunState.STANDBY,
        "wit": PostgresRunState.ABSENT,
    }
    assert {each.kind for each in view.requests} == {RequestKind.SWITCHOVER, RequestKind.PAUSE}
    ended = entries[keys.request_outcome("demo", RequestKind.RESTART, "ams")]
    assert codec.load(RequestOutcome, ended.encode()).ok


def test_a_pause_and_a_handover_that_were_begun_go_on(room: Path) -> None:
    state = codec.load(ClusterState, (room / "paused.json").read_bytes())
    assert state.pause is not None
    assert state.handover is not None
    assert state.handover.to == "fra"


def test_its_journal_tells_and_each_moment_can_be_decided_on(room: Path) -> None:
    again = list(replay_journal(room / "journal.jsonl"))
    assert len(again) == 6
    for each in again:
        assert each.now.rule == each.record.decision.rule
        assert each.now.problem == each.record.decision.problem


def test_its_settings_hold(room: Path) -> None:
    config = parse_config((room / "flightmode.toml").read_text(), base=room)
    assert policy_of(config).database_nodes == ("ams", "fra")


def test_postgres_goes_on_waiting_for_whom_it_waited(room: Path) -> None:
    peers = (PostgresPeer("fra", "198.18.32.2", 5432),)
    text = (room / "flightmode.conf").read_text()
    assert parse_replication_settings(text, replace(CONFIG, peers=peers)) == ReplicationSettings(None, ("fra",))
