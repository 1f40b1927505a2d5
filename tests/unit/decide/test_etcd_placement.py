"""Which node should host etcd's leader."""

from dataclasses import replace

import pytest

from flightmode.decide.etcd_leader_placement import better_etcd_leader
from flightmode.model.cluster.cluster_state import ClusterPause, Handover, RequestKind
from flightmode.model.cluster.etcd_leader_location import EtcdLeaderLocation
from flightmode.model.cluster.heartbeat import ReceivedHeartbeats, RoundTrip
from flightmode.model.cluster.view import JobKind, RunningAgentJob, View
from tests.unit.decide.views import (
    ABSENT,
    NOW_S,
    STANDBY,
    SYNC,
    WALL_S,
    WIT,
    follower,
    leader,
    member,
    request,
    seen,
    store,
)

HERE = EtcdLeaderLocation("ams", ("ams", "fra", "wit"))


def test_etcd_is_led_by_the_witness_rather_than_by_the_primarys_host() -> None:
    assert better_etcd_leader(leader(), HERE) == "wit"


def test_without_the_witness_the_standbys_host_is_better() -> None:
    assert better_etcd_leader(leader(), replace(HERE, well=("ams", "fra"))) == "fra"


def test_without_anybody_it_stays() -> None:
    assert better_etcd_leader(leader(), replace(HERE, well=("ams",))) is None


@pytest.mark.parametrize("elsewhere", ["fra", "wit", None])
def test_elsewhere_it_stays(elsewhere: str | None) -> None:
    assert better_etcd_leader(leader(), replace(HERE, leader=elsewhere)) is None


def test_only_the_leader_asks() -> None:
    assert better_etcd_leader(follower(), replace(HERE, leader="fra")) is None


@pytest.mark.parametrize(
    "busy",
    [
        leader(store=store(members=(seen(member(WIT, ABSENT, suspects=3)),))),
        leader(store=store(replace(SYNC, handover=Handover("fra", "x")))),
        leader(store=store(replace(SYNC, pause=ClusterPause(WALL_S + 9, "ada")))),
        leader(store=store(in_doubt=90)),
        leader(store=store(requests=(request(RequestKind.SWITCHOVER),))),
        leader(store=store(reachable=False)),
        leader(job=RunningAgentJob(JobKind.CHECKPOINT, 3, NOW_S)),
        leader(server=STANDBY),
    ],
    ids=["suspect", "handover", "pause", "doubt", "request", "silent", "job", "no primary"],
)
def test_while_anything_is_going_on_it_stays(busy: View) -> None:
    assert better_etcd_leader(busy, HERE) is None


def far(view: View, **trips_ms: int) -> View:
    trips = tuple(RoundTrip(*each) for each in trips_ms.items())
    return replace(view, listening=ReceivedHeartbeats(round_trips=trips))


@pytest.mark.parametrize(("leads", "expected"), [("ams", "fra"), ("wit", "fra"), ("fra", None)])
def test_a_distant_witness_does_not_lead(leads: str, expected: str | None) -> None:
    assert better_etcd_leader(far(leader(), fra=10, wit=60), replace(HERE, leader=leads)) == expected


@pytest.mark.parametrize(
    "view",
    [
        far(leader(), fra=10, wit=59),
        far(leader(), fra=100, wit=100),
        far(leader(), wit=100),
        far(leader(), fra=1),
        far(leader(store=store(replace(SYNC, sync=()))), fra=1, wit=100),
    ],
)
def test_the_witness_leads_unless_a_sync_standby_is_known_to_be_much_nearer(view: View) -> None:
    assert better_etcd_leader(view, HERE) == "wit"
    assert better_etcd_leader(view, replace(HERE, leader="wit")) is None


def test_a_standby_whose_member_is_unwell_does_not_lead() -> None:
    assert better_etcd_leader(far(leader(), fra=1, wit=100), EtcdLeaderLocation("wit", ("ams", "wit"))) is None
