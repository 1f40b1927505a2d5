"""In mode solo, commits wait for the witness while it keeps up (S13)."""

from dataclasses import replace

import pytest

from flightmode.agent.action_executor import ActionOutcome
from flightmode.agent.loop import next_memory
from flightmode.decide.invariants import check_invariants
from flightmode.decide.member_record import add_witness_wal
from flightmode.decide.next_decision import decide
from flightmode.decide.update_memory import refresh_memory
from flightmode.decide.witness_wait import add_witness_step
from flightmode.model.cluster.action import Action, FencePostgres, KillRemnants, StopWaitingForWitness, WaitForWitness
from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.decision_memory import WatchedWitness, WitnessPace
from flightmode.model.cluster.heartbeat import ReceivedHeartbeats, RoundTrip
from flightmode.model.cluster.view import JobKind, RunningAgentJob, View
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView, WalRetention
from tests.unit.decide import views
from tests.unit.decide.views import HERE, NOW_S, POLICY, PRIMARY, SOLO, STREAMING, store, verbs
from tests.unit.decide.witness_wait_setup import AWAITED, ROW, STEADY, WAITS, alone

SILENT = replace(STEADY, spoke_s=NOW_S - 0.9)
PROVEN = replace(AWAITED, is_witness_wait_proven=True, retention=WalRetention((("fra", HERE),)))
STOP = "StopWaitingForWitness"


@pytest.mark.parametrize(("witness", "last"), [(STEADY, "WaitForWitness"), (SILENT, "SetSyncNames")])
def test_the_names_go_from_the_standby_straight_to_a_sound_witness(witness: WatchedWitness, last: str) -> None:
    server = replace(PRIMARY, replicas=(ROW,))
    view = views.leader(policy=WAITS, server=server, memory=alone(witness).memory)
    assert verbs(decide(view))[-3:] == ["degrade", "LiftFence", last]


def test_a_healthy_cluster_and_a_sound_wait_change_nothing() -> None:
    healthy = views.leader(policy=WAITS, server=replace(PRIMARY, replicas=(STREAMING, ROW)))
    assert {"WaitForWitness", "SetSyncNames", STOP}.isdisjoint(verbs(decide(healthy)))
    assert verbs(decide(alone())) == []


@pytest.mark.parametrize(
    "view",
    [
        alone(SILENT),
        alone(server=replace(AWAITED, replicas=())),
        alone(SILENT, store=store(SOLO, reachable=False)),
        alone(SILENT, store=store(None, reachable=False), renewed=None),
        alone(SILENT, store=store(SOLO, in_doubt=90)),
        alone(SILENT, store=store(SOLO, in_doubt=90), fence=replace(views.LIFTED, reachable=False)),
        alone(SILENT, job=RunningAgentJob(JobKind.CHECKPOINT, 3, NOW_S)),
        alone(SILENT, job=RunningAgentJob(JobKind.STOP, 3, NOW_S)),
        alone(policy=POLICY),
        alone(policy=replace(WAITS, nodes=WAITS.nodes[:2]), store=store(None, reachable=False)),
        alone(server=PostgresView(PostgresRunState.SILENT), memory=replace(alone().memory, unseen_since_s=NOW_S - 2)),
    ],
    ids=range(11),
)
def test_the_wait_ends_before_anything_else(view: View) -> None:
    assert verbs(decide(view))[0] == STOP


def test_the_limit_of_silence_follows_the_settings_and_the_distance() -> None:
    assert verbs(decide(alone(SILENT, policy=replace(WAITS, standby_lost_s=0.0)))) == []
    far = ReceivedHeartbeats(round_trips=(RoundTrip("wit", 60_000),))
    assert verbs(decide(alone(SILENT, listening=far))) == []
    assert verbs(decide(alone(replace(SILENT, spoke_s=NOW_S - 1.2), listening=far))) == [STOP]


@pytest.mark.parametrize(("ago_s", "waits"), [(None, True), (9.0, False), (11.0, True)])
def test_a_witness_that_was_given_up_must_be_steady_first(ago_s: float | None, waits: bool) -> None:
    view = alone(removed_ago_s=ago_s, server=replace(AWAITED, sync_names=()))
    assert verbs(decide(view)) == (["WaitForWitness"] if waits else [])


def test_a_slow_witness_is_given_up_and_not_tried_again() -> None:
    memory = replace(alone().memory, witness_pace=WitnessPace(8, NOW_S - 1, is_slow=True, times_slow=1))
    assert verbs(decide(alone(memory=memory))) == [STOP]
    assert verbs(decide(alone(memory=memory, server=replace(AWAITED, sync_names=())))) == []


def test_a_restarted_primary_admits_at_once_and_blames_nobody() -> None:
    server = replace(AWAITED, replicas=(), admits_clients=False)
    decision = decide(alone(server=server, memory=views.memory(watched=())))
    assert (verbs(decision), decision.memory.removed) == ([STOP, "Admit"], ())


def test_a_returning_standby_needs_the_whole_proof() -> None:
    server = replace(AWAITED, replicas=(ROW, STREAMING), sync_since=HERE)
    decision = decide(alone(server=server, memory=replace(alone().memory, watched=(views.watched(),))))
    assert verbs(decision) == ["SetSyncNames"]


def test_nothing_is_released_for_a_promotable_node_or_on_a_deposed_primary() -> None:
    without_fra = replace(WAITS, nodes=(views.AMS, views.WIT))
    assert STOP not in verbs(decide(views.leader(policy=without_fra, store=store(None, reachable=False))))
    assert STOP not in verbs(decide(alone(SILENT, store=store(replace(SOLO, leader="fra", term=4)))))


@pytest.mark.parametrize(
    ("server", "is_awaited"),
    [(PROVEN, True), (replace(PROVEN, sync_names=()), False), (PostgresView(PostgresRunState.SILENT), False)],
    ids=range(3),
)
def test_a_dead_primary_does_not_repeat_a_wait_that_ended_without_etcd(server: PostgresView, is_awaited: bool) -> None:
    record = decide(alone(server=PROVEN, memory=replace(alone().memory, published=None))).memory.published
    assert record is not None
    memory = replace(alone().memory, published=record, unseen_since_s=NOW_S - 2)
    memory = decide(alone(server=server, memory=memory, store=store(SOLO, reachable=False))).memory
    down = refresh_memory(alone(server=views.STOPPED, memory=memory))
    told = add_witness_wal(down, replace(record, run=PostgresRunState.STOPPED)).witness_wal
    assert told is not None
    assert told.is_awaited is is_awaited


@pytest.mark.parametrize("kind", [JobKind.SYNC_NAMES, JobKind.STOP])
def test_the_wait_does_not_begin_beside_a_job_that_sets_the_names_or_stops(kind: JobKind) -> None:
    view = alone(server=replace(AWAITED, sync_names=()), job=RunningAgentJob(kind, 3, NOW_S))
    assert "WaitForWitness" not in verbs(decide(view))


def test_the_wait_does_not_overwrite_the_name_of_a_returning_standby() -> None:
    server = replace(AWAITED, sync_names=(), replicas=(ROW, STREAMING))
    decision = decide(alone(server=server, memory=replace(alone().memory, watched=(views.watched(),))))
    assert verbs(decision) == ["SetSyncNames"]


def test_a_new_agent_releases_nothing_before_it_has_confirmed_mode_solo() -> None:
    assert STOP not in verbs(decide(alone(SILENT, fence=replace(views.LIFTED, lifted=False), renewed=None)))


@pytest.mark.parametrize("action", [KillRemnants(3), FencePostgres(3, "it must not serve")])
def test_a_primary_that_is_being_killed_releases_nothing(action: Action) -> None:
    decision = replace(decide(alone()), actions=(action,))
    assert add_witness_step(alone(SILENT), decision).actions == (action,)


def test_a_failure_to_stop_waiting_undoes_nothing_else() -> None:
    view = alone(SILENT)
    decision = decide(view)
    decision = replace(decision, memory=replace(decision.memory, crashed=True))
    assert next_memory(view, decision, (ActionOutcome(decision.actions[0], "FM699: broken"),)) == decision.memory


@pytest.mark.parametrize(
    ("view", "action"),
    [
        (alone(store=store(replace(SOLO, mode=CommitMode.SYNC, sync=("fra",)))), WaitForWitness(3, "wit")),
        (alone(store=store(SOLO, in_doubt=90)), WaitForWitness(3, "wit")),
        (alone(policy=POLICY), WaitForWitness(3, "wit")),
        (alone(), StopWaitingForWitness("fra")),
        (views.leader(), StopWaitingForWitness("removed")),
    ],
    ids=range(5),
)
def test_the_invariants_refuse(view: View, action: Action) -> None:
    with pytest.raises(AssertionError):
        check_invariants(view, replace(decide(alone()), actions=(action,)))
