"""A forced failover while the leader's agent is alive, but its PostgreSQL can't serve."""

from dataclasses import replace

import pytest

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.cluster_state import ClusterPause, RequestKind
from flightmode.model.cluster.view import JobKind, LastRenewal, RunningAgentJob
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from tests.unit.decide.views import (
    ABSENT,
    ALL_WELL,
    CRASHED,
    FRA,
    IDLE,
    NOW_S,
    SOLO,
    STANDBY,
    WALL_S,
    leader,
    member,
    memory,
    request,
    result,
    seen,
    solo_leader,
    store,
    verbs,
)

DYING = PostgresView(PostgresRunState.DYING)
OVERDUE = LastRenewal(3, NOW_S - 1.4, solo=True)


def asked_for(node: str = "fra", **changes: object):
    """Return view fields for a leader whose renewal is due, with a failover to `node` requested."""
    wish = request(RequestKind.FAILOVER, node, **changes)
    return {"store": store(SOLO, requests=(wish,)), "renewed": OVERDUE, "fence": IDLE}


def paused_store():
    paused = replace(SOLO, pause=ClusterPause(WALL_S + 60, "somebody"))
    return store(paused, requests=(request(RequestKind.FAILOVER, "fra"),))


def test_a_leader_that_cannot_serve_gives_way_to_a_persons_word():
    decision = decide(solo_leader(server=ABSENT, **asked_for()))
    assert decision.rule == "leading: give way"
    assert verbs(decision) == []


@pytest.mark.parametrize(
    "results",
    [(result(JobKind.START, error="FM201: no", ago_s=99.0),), (result(JobKind.START, ago_s=99.0),)],
    ids=["refused", "ended before it came up"],
)
def test_one_that_failed_to_start_in_this_term_does_not_try_again_meanwhile(results):
    tried = memory(starting_since_s=NOW_S - 100)
    decision = decide(solo_leader(server=CRASHED, results=results, memory=tried, **asked_for()))
    assert verbs(decision) == []


def test_one_that_could_start_starts_and_loses_nothing():
    assert "StartPostgres" in verbs(decide(solo_leader(server=CRASHED, **asked_for())))


@pytest.mark.parametrize(("fenced", "lies_down"), [(False, True), (True, False)])
def test_in_a_pause_only_what_the_fence_ended_starts_again(fenced, lies_down):
    asked = asked_for() | {"store": paused_store()}
    view = solo_leader(server=CRASHED, memory=memory(fenced=fenced), **asked)
    assert (decide(view).rule == "leading: give way") is lies_down


def test_not_while_a_start_is_under_way():
    job = RunningAgentJob(JobKind.START, 3, NOW_S - 1)
    failed = (result(JobKind.START, error="FM201: no"),)
    view = solo_leader(server=CRASHED, job=job, results=failed, **asked_for())
    assert "renew" in verbs(decide(view))


@pytest.mark.parametrize("server", [PostgresView(PostgresRunState.STARTING), PostgresView(PostgresRunState.SILENT)])
def test_not_while_postgres_may_still_serve(server):
    assert "renew" in verbs(decide(solo_leader(server=server, **asked_for())))


@pytest.mark.parametrize(("ago_s", "silent"), [(0.2, False), (1.2, True)])
def test_what_is_left_of_postgres_is_ended_before_and_meanwhile(ago_s, silent):
    left = memory(dying_since_s=NOW_S - ago_s)
    decision = decide(solo_leader(server=DYING, memory=left, **asked_for()))
    assert "KillRemnants" in verbs(decision)
    assert ("renew" not in verbs(decision)) is silent


def test_paused_it_would_not_start_either():
    paused = replace(SOLO, pause=ClusterPause(WALL_S + 99, "ada"))
    wish = request(RequestKind.FAILOVER, "fra")
    view = solo_leader(server=CRASHED, store=store(paused, requests=(wish,)), fence=IDLE)
    assert verbs(decide(view)) == []


def test_not_for_ever():
    over = decide(solo_leader(server=ABSENT, **asked_for(expires_wall_s=WALL_S - 1)))
    assert verbs(over)[0] == "renew"
    assert "FinishRequest" in verbs(over)


def test_after_that_nothing_is_started_before_a_renewal_is_confirmed():
    """The target may be about to claim.  Only one swap wins, and PostgreSQL starts after that."""
    view = solo_leader(server=CRASHED, fence=IDLE, store=store(SOLO), renewed=LastRenewal(3, 0.0, True))
    assert verbs(decide(view))[:1] == ["renew"]


@pytest.mark.parametrize("node", ["ams", "wit", "ber"])
def test_only_for_another_database_node(node):
    assert "renew" in verbs(decide(solo_leader(server=ABSENT, **asked_for(node))))


@pytest.mark.parametrize(
    ("server", "ago_s", "waits"),
    [(STANDBY, 0.3, True), (STANDBY, 30.0, False), (ABSENT, 0.3, False)],
    ids=["well", "silent", "without data"],
)
def test_only_for_who_may_claim(server, ago_s, waits):
    """Otherwise no node would lead until the request expires."""
    there = (seen(member(FRA, server), ago_s=ago_s),)
    asked = asked_for() | {"store": store(SOLO, requests=(request(RequestKind.FAILOVER, "fra"),), members=there)}
    failed = (result(JobKind.START, error="FM201: no", ago_s=99.0),)
    decision = decide(solo_leader(server=CRASHED, results=failed, **asked))
    assert ("StartPostgres" not in verbs(decision)) is waits


def test_who_holds_everything_gets_a_handover_instead():
    wish = request(RequestKind.FAILOVER, "fra")
    whole = store(requests=(wish,), members=ALL_WELL)
    assert "hand over" in verbs(decide(leader(server=ABSENT, store=whole, fence=IDLE)))


def test_no_leader_gives_way_to_an_answer_about_the_backups():
    assert decide(solo_leader(server=ABSENT, **asked_for(trust_backups=True))).rule != "leading: give way"
