"""S10: a hung primary is killed soon if a standby can take over, and otherwise only much later."""

from dataclasses import replace

import pytest

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import SwapState
from flightmode.model.cluster.cluster_state import ClusterPause, Handover
from flightmode.model.cluster.view import JobKind, RunningAgentJob, View
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView, PrimaryProbe
from tests.unit.decide.views import (
    ABSENT,
    CRASHED,
    FRA,
    IDLE,
    NOW_S,
    POLICY,
    PRIMARY,
    STANDBY,
    SYNC,
    WALL_S,
    WIT,
    leader,
    member,
    memory,
    seen,
    solo_leader,
    store,
    verbs,
)

HUNG = PrimaryProbe(NOW_S - 4.0, "no new connection", NOW_S - 4.0, NOW_S)
DYING = PostgresView(PostgresRunState.DYING, data=PRIMARY.data)


def test_a_primary_that_hangs_is_killed_for_its_successor() -> None:
    assert verbs(decide(leader(probe=HUNG))) == ["KillRemnants"]
    assert verbs(decide(leader(probe=HUNG, server=replace(PRIMARY, run=PostgresRunState.SILENT)))) == ["KillRemnants"]


@pytest.mark.parametrize(
    "view",
    [
        leader(probe=replace(HUNG, failing_since_s=NOW_S - 3.9)),
        leader(probe=HUNG, policy=replace(POLICY, hang_after_s=0.0)),
        leader(probe=HUNG, store=store(replace(SYNC, pause=ClusterPause(WALL_S + 60, "ada")))),
        leader(probe=HUNG, store=store(members=(seen(member(FRA, STANDBY), ago_s=4.0),))),
        leader(probe=HUNG, store=store(members=(seen(member(FRA, STANDBY, disk_free=0.0)),))),
        leader(probe=HUNG, job=RunningAgentJob(JobKind.START, 3, NOW_S)),
        leader(probe=HUNG, job=RunningAgentJob(JobKind.STOP, 3, NOW_S)),
        solo_leader(probe=HUNG),
    ],
    ids=["short", "off", "pause", "silent", "full", "starts", "stops", "solo"],
)
def test_a_primary_that_hangs_is_left_alone_when_that_helps_nobody(view: View) -> None:
    assert "KillRemnants" not in verbs(decide(view))


def deaf(since_s: float, failed_s: float = NOW_S) -> PrimaryProbe:
    return PrimaryProbe(since_s, "no new connection", since_s, failed_s)


@pytest.mark.parametrize("run", [PostgresRunState.PRIMARY, PostgresRunState.SILENT, PostgresRunState.STARTING])
def test_who_is_alone_is_killed_once_it_has_long_been_deaf(run: PostgresRunState) -> None:
    """A new agent has no open session, so it sees a hung server as STARTING.

    That state has a longer limit: a starting server may have many temporary files to remove before
    it accepts connections.
    """
    server = replace(PRIMARY, run=run)
    since_s, limit_s = NOW_S - 90.0, 20.0
    up = memory(primary_since_s=since_s)
    if run is PostgresRunState.STARTING:
        up, limit_s = memory(primary_since_s=None, starting_since_s=since_s), 60.0
    for hangs_s, is_killed in ((limit_s, True), (limit_s - 1.0, False)):
        view = solo_leader(probe=deaf(NOW_S - hangs_s), server=server, memory=up)
        assert ("KillRemnants" in verbs(decide(view))) == is_killed, hangs_s


def test_who_is_alone_is_killed_only_for_what_a_probe_has_seen() -> None:
    """The server may have recovered since the last probe.  Only the next probe can show that."""
    late = solo_leader(probe=deaf(NOW_S - 20.5, NOW_S - 0.6))
    assert "KillRemnants" not in verbs(decide(late))
    assert "KillRemnants" in verbs(decide(solo_leader(probe=deaf(NOW_S - 20.5, NOW_S - 0.1))))


def test_who_is_alone_is_not_killed_for_its_disk() -> None:
    """A slow disk still serves, and a stalled disk may respond at any moment."""
    stalls = PrimaryProbe(NOW_S - 300.0, "a small write", None, NOW_S)
    assert "KillRemnants" not in verbs(decide(solo_leader(probe=stalls)))


def test_what_a_new_postgres_did_not_cure_is_given_more_time() -> None:
    for ended_ago_s, hangs_s, is_killed in (
        (0.1, 20.0, True),  # The kill is still in progress.
        (100.0, 20.0, False),
        (400.0, 299.0, False),
        (400.0, 300.0, True),
        (600.0, 20.0, True),
    ):
        before = memory(primary_since_s=NOW_S - 500.0, started_anew_s=NOW_S - ended_ago_s)
        view = solo_leader(probe=deaf(NOW_S - hangs_s), memory=before)
        assert ("KillRemnants" in verbs(decide(view))) == is_killed, (ended_ago_s, hangs_s)


NEEDS_POSTGRES = [JobKind.CHECKPOINT, JobKind.PREPARE, JobKind.SYNC_NAMES]


@pytest.mark.parametrize("kind", NEEDS_POSTGRES)
def test_a_job_that_hangs_with_its_postgres_does_not_keep_it_alive(kind: str) -> None:
    job = RunningAgentJob(kind, 3, NOW_S - 9)
    assert verbs(decide(leader(probe=HUNG, job=job))) == ["KillRemnants"]
    dead = leader(server=CRASHED, fence=IDLE, job=job, memory=memory(crashed=True))
    assert verbs(decide(dead)) == ["hand over"]


@pytest.mark.parametrize("kind", NEEDS_POSTGRES)
def test_without_a_successor_it_is_waited_for_before_a_start(kind: str) -> None:
    """Only one job runs at a time, and this job will soon notice that its server is gone."""
    alone = store(members=(seen(member(WIT, ABSENT)),))
    crashed = memory(crashed=True)
    dead = leader(server=CRASHED, fence=IDLE, job=RunningAgentJob(kind, 3, NOW_S), memory=crashed, store=alone)
    assert decide(dead).rule == "leading: job"


LOOPING = replace(SYNC, crashes_wall_s=(WALL_S - 9, WALL_S - 5))


def test_after_some_crashes_a_hung_primary_is_restarted_in_place() -> None:
    looping = store(LOOPING)
    ended = decide(leader(probe=HUNG, store=looping))
    assert verbs(ended) == ["KillRemnants"]
    assert ended.memory.started_anew_s == NOW_S
    again = memory(started_anew_s=NOW_S - 9.0)
    assert "KillRemnants" not in verbs(decide(leader(probe=HUNG, store=looping, memory=again)))
    killed = leader(server=CRASHED, fence=IDLE, memory=memory(crashed=True), store=looping)
    assert verbs(decide(killed)) == ["StartPostgres"]


def test_a_probe_of_the_postgres_before_does_not_end_the_new_one() -> None:
    just_up = memory(primary_since_s=NOW_S - 0.1, admit_from=PRIMARY.position)
    assert "KillRemnants" not in verbs(decide(leader(probe=HUNG, memory=just_up)))
    first_look = memory(primary_since_s=None)
    assert "KillRemnants" not in verbs(decide(leader(probe=HUNG, memory=first_look)))


def dying(since_s: float, **changes: object) -> View:
    steady = memory(primary_since_s=None, crashed=True, dying_since_s=since_s)
    return leader(**{"server": DYING, "memory": steady, **changes})


def test_what_waits_for_a_stalled_disk_does_not_hold_up_the_successor() -> None:
    stopping = RunningAgentJob(JobKind.STOP, 3, NOW_S - 1.0)
    assert verbs(decide(dying(NOW_S - 0.9, job=stopping))) == ["KillRemnants"]
    decision = decide(dying(NOW_S - 1.0, job=stopping))
    assert verbs(decision) == ["KillRemnants", "hand over"]
    (offer,) = (each for each in decision.actions if isinstance(each, SwapState))
    assert offer.state.handover is not None
    assert offer.state.handover.to == "fra"


def test_nor_does_it_after_some_crashes_when_no_restart_in_place_is_possible() -> None:
    stuck = dying(NOW_S - 1.0, store=store(LOOPING))
    assert verbs(decide(stuck)) == ["KillRemnants", "hand over"]
    assert verbs(decide(dying(NOW_S - 0.9, store=store(LOOPING)))) == ["KillRemnants"]


def test_an_offer_is_made_once_and_to_somebody() -> None:
    offered = store(replace(SYNC, handover=Handover("fra", "died")))
    assert verbs(decide(dying(NOW_S - 3.0, store=offered))) == ["KillRemnants"]
    nobody = store(members=(seen(member(WIT, ABSENT)),))
    assert verbs(decide(dying(NOW_S - 3.0, store=nobody))) == ["KillRemnants"]
