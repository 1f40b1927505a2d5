"""A leader that has booted waits for a copy that may have more WAL, for as long as it shows signs of life (S15)."""

from dataclasses import replace
from unittest.mock import AsyncMock

import pytest

from flightmode.agent import list_copies
from flightmode.decide.next_decision import decide
from flightmode.errors import DataUnreadable
from flightmode.errors.base import LossPreview
from flightmode.model.cluster.action import FinishRequest, Publish
from flightmode.model.cluster.cluster_state import ClusterState, RequestKind
from flightmode.model.cluster.member import ObservedMember, WalEndReport
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState, PostgresView
from flightmode.model.postgres.server_failure import FailureStage, ServerFailure
from flightmode.model.wal.longest_history import SilentCopy, build_node_copy
from tests.unit.decide import views as v
from tests.unit.decide.recovery.after_boot_setup import MORE, SURVEY, booted, fra

EQUAL = build_node_copy("the witness", v.ON_3, v.HERE)
SILENT = SilentCopy("the witness", "it is down")
STARTING = fra(is_final=False)
DEAD = fra(ago_s=999)
HOUR_S = 3600
ZEROED = PostgresView(PostgresRunState.STOPPED, failure=ServerFailure(FailureStage.CONTROL_FILES, "it is damaged"))


def is_waiting(before: View) -> bool:
    return decide(before).rule == "leading: await copies"


def with_witness(before: View, *, ago_s: float) -> View:
    witness = v.seen(v.member(v.WIT, v.ABSENT, knows_witness_wal=True), ago_s=ago_s)
    return replace(before, store=replace(before.store, members=(*before.store.members, witness)))


@pytest.mark.parametrize("state", [v.SYNC, v.SOLO])
def test_a_standby_whose_agent_runs_is_awaited_without_a_limit(state: ClusterState) -> None:
    decision = decide(booted(state, STARTING, EQUAL, HOUR_S))
    assert v.verbs(decision) == []
    assert str(decision.problem).startswith("FM634: ams is waiting for fra")
    assert decision.memory.sign_of_life_s == v.NOW_S


def test_a_short_wait_is_no_problem() -> None:
    assert decide(booted(v.SYNC, STARTING, EQUAL, 9)).problem is None


def test_the_etcd_member_of_a_machine_is_a_sign_of_life() -> None:
    before = booted(v.SYNC, DEAD, EQUAL, HOUR_S)
    assert is_waiting(replace(before, results=(replace(before.results[0], live_machines=("fra",)),)))


@pytest.mark.parametrize(
    ("state", "standby", "waited_s", "waits"),
    [
        (v.SYNC, DEAD, 59, True),
        (v.SYNC, DEAD, 61, False),
        (v.SOLO, DEAD, 1, False),
        (v.SOLO, fra(MORE, ago_s=999), 59, True),
        (v.SYNC, v.seen(replace(STARTING.member, reports_wal_end=False)), 61, False),
    ],
)
def test_a_machine_without_signs_of_life_gets_a_minute_if_it_may_have_the_only_copy(
    state: ClusterState, standby: ObservedMember, waited_s: float, waits: bool
) -> None:
    assert is_waiting(booted(state, standby, EQUAL, waited_s)) == waits


@pytest.mark.parametrize(("silent_s", "waits"), [(59, True), (61, False)])
def test_the_minute_begins_when_a_machine_falls_silent(silent_s: float, waits: bool) -> None:
    assert is_waiting(booted(v.SYNC, fra(MORE, ago_s=silent_s), EQUAL, HOUR_S)) == waits


def test_an_outage_of_etcd_does_not_count_as_silence() -> None:
    before = booted(v.SYNC, DEAD, EQUAL, HOUR_S)
    assert is_waiting(replace(before, store=replace(before.store, answers_since_s=v.NOW_S - 5)))


@pytest.mark.parametrize(
    ("state", "witness", "ago_s", "waited_s", "waits"),
    [
        (v.SOLO, SILENT, 0, HOUR_S, True),
        (v.SOLO, SILENT, 999, 59, True),
        (v.SOLO, SILENT, 999, 61, False),
        (v.SYNC, SILENT, 0, 1, False),
    ],
)
def test_the_witness_is_awaited_unless_the_standby_of_the_sync_set_has_answered(
    state: ClusterState, witness: SilentCopy, ago_s: float, waited_s: float, waits: bool
) -> None:
    assert is_waiting(with_witness(booted(state, fra(), witness, waited_s), ago_s=ago_s)) == waits


def test_a_wait_that_ends_by_itself_does_not_advise_to_drop_commits() -> None:
    problem = str(decide(booted(v.SYNC, DEAD, EQUAL, 11)).problem)
    assert problem.endswith("Start fra if you can. Otherwise ams goes on by itself within 60 s")


@pytest.mark.parametrize("store", ["the witness", "the first storage"])
@pytest.mark.parametrize(
    ("server", "waited_s", "waits"), [(v.STOPPED, 9, True), (v.STOPPED, 11, False), (v.CRASHED, 1, False)]
)
def test_a_late_store_is_awaited_briefly_if_that_keeps_the_unlogged_tables(
    store: str, server: PostgresView, waited_s: float, waits: bool
) -> None:
    before = booted(v.SYNC, fra(), SilentCopy(store, "it is late"), waited_s)
    assert is_waiting(replace(before, server=replace(server, history=v.ON_3))) == waits


def test_the_survey_is_repeated_during_the_wait() -> None:
    before = booted(v.SYNC, STARTING, SILENT, 30)
    assert v.verbs(decide(replace(before, results=(replace(before.results[0], ended_s=v.NOW_S - 3),)))) == [
        "ListCopies"
    ]


def test_a_longer_standby_is_awaited_until_it_can_lead() -> None:
    longer = replace(STARTING.member, run=PostgresRunState.STARTING, wal_end=WalEndReport(SURVEY, MORE))
    assert is_waiting(booted(v.SYNC, v.seen(longer), EQUAL, HOUR_S))


def test_a_longer_standby_is_no_sign_of_life_of_a_dead_witness() -> None:
    early = decide(with_witness(booted(v.SOLO, fra(MORE), SILENT, 59), ago_s=999))
    assert (early.why.split(",")[0], early.memory.sign_of_life_s) == ("waiting for wit", v.NOW_S - 59)
    assert v.verbs(decide(with_witness(booted(v.SOLO, fra(MORE), SILENT, 61), ago_s=999))) == ["switch over"]


def test_a_person_sees_the_loss_and_then_ends_the_wait() -> None:
    def ask(**options: object) -> View:
        before = booted(v.SYNC, STARTING, EQUAL, 20)
        request = v.request(RequestKind.FAILOVER, "ams", drop_commits=True, **options)
        return replace(before, store=replace(before.store, requests=(request,)))

    for unseen in (ask(stop_at_any_loss=True), ask(preview=LossPreview(v.HERE, ()))):
        (refusal,) = (action for action in decide(unseen).actions if isinstance(action, FinishRequest))
        assert (refusal.ok, refusal.preview) == (False, LossPreview(v.HERE, ("fra",)))
    assert decide(ask(preview=refusal.preview)).why.endswith("taking timeline 5")


def asked_follower(server: PostgresView, survey_id: int = SURVEY, **changes: object) -> View:
    leader = v.seen(v.member(v.AMS, v.CRASHED, survey_id=survey_id))
    return v.follower(store=v.store(members=(leader,)), server=server, **changes)


@pytest.mark.parametrize(
    ("server", "survey_id", "reads"),
    [
        (v.CRASHED, SURVEY, True),
        (PostgresView(PostgresRunState.STARTING), SURVEY, True),
        (v.CRASHED, 0, False),
        (ZEROED, SURVEY, False),
        (replace(v.STANDBY, starved=True), SURVEY, False),
    ],
)
def test_a_node_reads_its_wal_only_if_the_leader_asks_and_postgresql_cannot_tell(
    server: PostgresView, survey_id: int, reads: bool
) -> None:
    assert ("ReadWalEnd" in v.verbs(decide(asked_follower(server, survey_id)))) == reads


@pytest.mark.parametrize(
    ("copies", "survey_id", "report"),
    [
        ((build_node_copy("fra", v.ON_3, MORE),), SURVEY, WalEndReport(SURVEY, MORE)),
        ((), SURVEY, WalEndReport(SURVEY, None)),
        ((build_node_copy("fra", v.ON_3, MORE),), SURVEY + 1, None),
    ],
)
def test_a_read_answers_only_the_survey_for_which_it_was_made(
    copies: tuple, survey_id: int, report: WalEndReport | None
) -> None:
    read = replace(v.result(JobKind.WAL_END), copies=copies)
    known = v.memory(answering=(SURVEY, v.NOW_S - 1), published_s=0.0)
    actions = decide(asked_follower(v.CRASHED, survey_id, results=(read,), memory=known)).actions
    assert [action.member.wal_end for action in actions if isinstance(action, Publish)] == [report]


@pytest.mark.parametrize(("message", "end"), [("could not locate a valid checkpoint", None), ("No space left", MORE)])
def test_an_old_primary_that_cannot_start_because_of_its_data_reports_no_wal(message: str, end: int | None) -> None:
    read = replace(v.result(JobKind.WAL_END), copies=(build_node_copy("fra", v.ON_3, MORE),))
    known = v.memory(answering=(SURVEY, v.NOW_S - 1), published_s=0.0)
    server = replace(v.CRASHED, failure=ServerFailure(FailureStage.RECOVERY, message))
    actions = decide(asked_follower(server, results=(read,), memory=known)).actions
    assert [action.member.wal_end for action in actions if isinstance(action, Publish)] == [WalEndReport(SURVEY, end)]


def test_a_node_with_a_damaged_control_file_says_so_at_once() -> None:
    actions = decide(asked_follower(ZEROED, memory=v.memory(published_s=0.0))).actions
    assert [action.member.wal_end for action in actions if isinstance(action, Publish)] == [WalEndReport(SURVEY, None)]


async def test_only_a_read_that_keeps_failing_counts_as_damage(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(list_copies, "_READ_AGAIN_S", 0)
    local = AsyncMock()
    local.read_local_copy.side_effect = [DataUnreadable("recycled"), (EQUAL, v.HERE)]
    assert (await list_copies.read_wal_end(local)).copies == (EQUAL,)
    local.read_local_copy.side_effect = DataUnreadable("zeroed")
    assert (await list_copies.read_wal_end(local)).copies == ()
    local.read_local_copy.side_effect = OSError("no space left")
    with pytest.raises(OSError, match="no space"):
        await list_copies.read_wal_end(local)
