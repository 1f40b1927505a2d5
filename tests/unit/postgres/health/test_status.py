"""Tests how the result of the status query is parsed into the model's types."""

import json
from typing import Any

import pytest

from flightmode.model.postgres.postgres_state import PhysicalSlot, PostgresRunState
from flightmode.model.wal.lsn import NOWHERE, Lsn
from flightmode.model.wal.timeline import TimelineHistory
from flightmode.postgres.health import parse_status
from flightmode.postgres.settings import peer_conninfo
from tests.unit.postgres.sample_node import CONFIG

RECEIVER = {
    "status": "streaming",
    "host": "10.0.0.2",
    "flushed": "0/5",
    "timeline": 2,
    "heard_ago": 0.5,
}


def answer(**changed: Any) -> str:
    told: dict[str, Any] = {
        "started": "then",
        "recovery": False,
        "system": "77",
        "major": 15,
        "position": "0/9",
        "replayed": "0/9",
        "timeline": 1,
        "settings": {"primary_conninfo": "", "synchronous_standby_names": ""},
        "segment": 16 << 20,
        "receiver": None,
        "receiving": False,
        "starved": False,
        "replicas": None,
        "slots": None,
        "walsenders": 10,
        "pending_restart": None,
    }
    return json.dumps(told | changed)


def standby(**changed: Any) -> str:
    to = peer_conninfo(CONFIG, "fra")
    names = {"primary_conninfo": to, "synchronous_standby_names": ""}
    return answer(**{"recovery": True, "settings": names} | changed)


def test_a_primary_with_a_replica_and_a_slot() -> None:
    """A user's subscription or slot with a node's name is not taken for that node."""
    replica = {
        "name": "flightmode_fra",
        "state": "streaming",
        "sync_state": "quorum",
        "sent": "0/9",
        "flushed": "0/8",
        "replayed": None,
        "reply": None,
        "pid": 70,
    }
    slot = {"name": "flightmode_fra", "active": True, "wal_status": None, "restart": "0/7"}
    hold = slot | {"name": "archive_hold", "restart": "0/6"}
    theirs = {"name": "fra"}
    names = {"primary_conninfo": "", "synchronous_standby_names": 'ANY 1 ("flightmode_fra")'}
    text = answer(
        replicas=[replica | theirs, replica],
        slots=[slot | theirs, slot, hold | {"wal_status": "lost", "restart": "0/1"}, hold],
        settings=names,
        pending_restart=["port"],
    )
    seen = parse_status.parse_server_state(text, CONFIG, TimelineHistory)
    assert (seen.run, seen.position, seen.sync_names) == (
        PostgresRunState.PRIMARY,
        Lsn(9),
        ("fra",),
    )
    assert seen.slots == (PhysicalSlot("fra", True, "reserved"),)
    assert [replica.name for replica in seen.replicas] == ["fra"]
    assert (seen.retention.for_members, seen.retention.for_backups) == ((("fra", Lsn(7)),), Lsn(6))
    assert seen.usable_walsenders == 9
    assert seen.replicas[0].flushed == Lsn(8)
    assert seen.replicas[0].replayed == NOWHERE
    assert seen.pending_restart == ("port",)
    assert seen.following is None


def test_a_standby_names_the_member_it_follows() -> None:
    seen = parse_status.parse_server_state(standby(receiver=RECEIVER, receiving=True), CONFIG, TimelineHistory)
    assert (seen.run, seen.following) == (PostgresRunState.STANDBY, "fra")
    assert seen.receiver is not None
    assert seen.receiver.streaming
    assert seen.data is not None
    assert seen.data.timeline == 2, "the receiver knows it before the control file"


@pytest.mark.parametrize(
    ("conninfo", "address"),
    [
        ("host=192.0.2.9", "192.0.2.9:5432"),
        ("host=192.0.2.8,192.0.2.9 port=5432,5433", "192.0.2.8,192.0.2.9:5432,5433"),
        ("192.0.2.9", "an unreadable address"),
    ],
)
def test_a_stranger_is_told_by_its_address(conninfo: str, address: str) -> None:
    """No `primary_conninfo` may break the observation, or the standby could not take over."""
    names = {"primary_conninfo": conninfo, "synchronous_standby_names": ""}
    assert parse_status.parse_server_state(standby(settings=names), CONFIG, TimelineHistory).following == address


def test_a_receiver_without_a_row_is_still_one() -> None:
    seen = parse_status.parse_server_state(standby(receiving=True), CONFIG, TimelineHistory)
    assert seen.receiver is not None
    assert not seen.receiver.streaming


def test_without_a_receiver_the_timeline_is_that_of_the_wal() -> None:
    text = standby()
    assert parse_status.parse_detached_standby(text) == parse_status.DetachedStandby(Lsn(9), 16 << 20)
    seen = parse_status.parse_server_state(text, CONFIG, TimelineHistory, received=3)
    assert (seen.data and seen.data.timeline, seen.history) == (3, TimelineHistory(3))


@pytest.mark.parametrize("text", [answer(), standby(receiver=RECEIVER, receiving=True)])
def test_who_tells_a_timeline_is_not_alone(text: str) -> None:
    assert parse_status.parse_detached_standby(text) is None


def test_a_history_that_is_not_there_yet_is_not_invented() -> None:
    assert parse_status.parse_server_state(answer(timeline=2), CONFIG, lambda _: None).history is None
