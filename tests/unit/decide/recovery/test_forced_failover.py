"""A forced failover adds the witness's WAL before its claim."""

from dataclasses import replace

import pytest

from flightmode.decide.election import is_completion_unwanted
from flightmode.decide.next_decision import decide
from flightmode.errors.base import ErrorCase, LossPreview
from flightmode.model.cluster.action import CompleteStandby, ExtendRequest, FinishRequest
from flightmode.model.cluster.cluster_state import ClusterPause, StandbyCompletion
from flightmode.model.cluster.member import ClusterNode, NodeKind
from flightmode.model.cluster.view import JobKind, LastRenewal, RunningAgentJob, View
from flightmode.model.wal.lsn import Lsn
from tests.unit.decide import views
from tests.unit.decide.complete_standby_setup import FORCED, LATE, PROVEN, after_job
from tests.unit.decide.views import DETACHED, HERE, NOW_S, POLICY, SOLO, SYNC, WALL_S, verbs

RUNNING = RunningAgentJob(JobKind.COMPLETE, 3, NOW_S - 1, "ams")


def outcome_of(view: View) -> FinishRequest:
    (finish,) = (each for each in decide(view).actions if isinstance(each, FinishRequest))
    return finish


def test_it_detaches_then_completes_and_only_then_claims() -> None:
    assert verbs(decide(views.follower(store=LATE))) == ["Detach"]
    assert verbs(decide(views.follower(store=LATE, server=DETACHED))) == ["CompleteStandby"]
    assert verbs(decide(after_job(job=RUNNING))) == []
    assert verbs(decide(after_job())) == ["claim", "FinishRequest"]


@pytest.mark.parametrize(("waits", "doubt"), [(True, "ams went on without wit"), (False, "wit was behind")])
def test_the_outcome_says_what_it_has_and_what_is_unproven(waits: bool, doubt: str) -> None:
    finish = outcome_of(after_job(policy=replace(POLICY, wait_for_witness=waits)))
    assert (finish.ok, finish.completion) == (True, PROVEN)
    assert "up to 2027-01-15 08:00:00.000000 UTC, at WAL position 0/5000000" in finish.why
    assert f"unknown whether {doubt}" in finish.why
    assert "no commit is known to be lost" in finish.why
    assert "are lost" not in finish.why
    assert "can't prove that ams is dead" in finish.why


def test_without_a_usable_witness_it_goes_on_and_says_why() -> None:
    finish = outcome_of(after_job(StandbyCompletion(HERE, witness_unused="it hangs")))
    assert finish.ok
    assert "did not use the witness's WAL: it hangs" in finish.why
    assert "known to be lost" not in finish.why


def test_commits_that_could_not_be_added_are_given_up_only_by_a_person() -> None:
    failed = after_job(None, "FM617: a gap")
    assert verbs(decide(failed)) == ["FinishRequest"]
    finish = outcome_of(failed)
    assert not finish.ok
    assert "FM617: a gap" in finish.why
    assert "--drop-commits" in finish.why
    losing = replace(failed.results[0], error_case=ErrorCase.LOSES_COMMITS)
    assert outcome_of(replace(failed, results=(losing,))).case == ErrorCase.LOSES_COMMITS
    shown = LossPreview(8, ("wit",))
    assert outcome_of(replace(failed, results=(replace(losing, error_preview=shown),))).preview == shown
    for case, is_advised in ((ErrorCase.LOSES_COMMITS, True), (ErrorCase.COPY_SILENT, False)):
        previewed = replace(LATE, requests=(replace(FORCED, named_loss="the witness is silent"),))
        refusal = outcome_of(replace(failed, store=previewed, results=(replace(losing, error_case=case),)))
        assert ("--drop-commits" in refusal.why) is is_advised
    anyway = replace(failed, store=replace(LATE, requests=(replace(FORCED, id="r2", without_witness=True),)))
    assert verbs(decide(anyway)) == ["claim", "FinishRequest"]
    assert "ada chose --without-witness" in outcome_of(anyway).why


@pytest.mark.parametrize(
    "stale",
    [
        after_job(store=replace(LATE, state_revision=91)),
        after_job(None, "FM617: a gap", store=replace(LATE, requests=(replace(FORCED, id="r2"),))),
        after_job(None, "FM620: the job was cancelled"),
        after_job(server=replace(DETACHED, replayed=Lsn(HERE - 8))),
    ],
    ids=["the leader has renewed", "a new request", "cancelled", "received but not replayed"],
)
def test_an_outdated_result_begins_the_job_again(stale: View) -> None:
    assert verbs(decide(stale)) == ["CompleteStandby"]


def test_wal_that_needs_higher_settings_restarts_the_standby() -> None:
    assert verbs(decide(after_job(None, "FM617: stands", server=replace(DETACHED, outgrown=True)))) == ["StopPostgres"]


def test_a_long_job_keeps_its_request_open_and_ends_with_it() -> None:
    working = after_job(job=RUNNING, wall_s=WALL_S + 100)
    assert ExtendRequest(replace(FORCED, expires_wall_s=WALL_S + 220)) in decide(working).actions
    assert not is_completion_unwanted(working)
    assert is_completion_unwanted(replace(working, store=replace(LATE, requests=())))


def test_a_node_in_the_sync_set_never_asks_the_witness() -> None:
    assert verbs(decide(views.silent_leader(server=DETACHED))) == ["claim"]
    paused = replace(LATE, state=replace(SYNC, pause=ClusterPause(WALL_S + 60, "ada")))
    assert "every acknowledged commit" in outcome_of(views.follower(store=paused, server=DETACHED)).why


def test_nothing_is_promoted_while_wal_may_still_be_added() -> None:
    leads = views.follower(
        store=views.store(replace(SOLO, leader="fra")), server=DETACHED, renewed=LastRenewal(3, NOW_S - 0.1, solo=True)
    )
    assert "Promote" in verbs(decide(leads))
    assert "Promote" not in verbs(decide(replace(leads, job=RUNNING)))


def test_the_backups_are_asked_also_without_the_witness() -> None:
    asked = replace(LATE, requests=(replace(FORCED, without_witness=True),))
    view = views.follower(store=asked, server=DETACHED, policy=replace(POLICY, backups=True))
    (order,) = (each for each in decide(view).actions if isinstance(each, CompleteStandby))
    assert (order.asks_witness, order.may_rebuild, order.drops_commits) == (False, True, False)


def test_a_node_that_answers_counts_as_a_copy_also_outside_flightmode_toml() -> None:
    ber = views.seen(views.member(ClusterNode("ber", NodeKind.DATABASE, "10.0.0.4"), views.STANDBY))
    view = views.follower(store=replace(LATE, members=(*LATE.members, ber)), server=DETACHED)
    (order,) = (each for each in decide(view).actions if isinstance(each, CompleteStandby))
    assert [(each.name, each.end) for each in order.nodes] == [("ber", HERE)]


@pytest.mark.parametrize("old_data", [None, "data.old-1"])
def test_a_rebuild_says_that_the_logical_slots_are_gone(old_data: str | None) -> None:
    said = outcome_of(after_job(StandbyCompletion(HERE, old_data=old_data))).why
    assert ("no logical replication slots" in said) == (old_data is not None)


def test_no_option_promotes_a_standby_that_was_ahead() -> None:
    server = replace(DETACHED, is_marked_ahead=True)
    for state in (SOLO, SYNC):
        for request in (FORCED, replace(FORCED, drop_commits=True, without_witness=True)):
            view = views.follower(store=replace(LATE, state=state, requests=(request,)), server=server)
            assert verbs(decide(view)) == ["FinishRequest"]
            assert not outcome_of(view).ok
            assert "FM633" in outcome_of(view).why


def test_a_longer_position_does_not_prove_that_it_has_the_commits_of_the_witness() -> None:
    why = outcome_of(after_job(StandbyCompletion(HERE))).why
    assert "known to be lost" not in why


@pytest.mark.parametrize("source", ["the witness", "the storage"])
def test_added_wal_vouches_for_no_other_copy(source: str) -> None:
    why = outcome_of(after_job(replace(PROVEN, sources=(source,)))).why
    assert ("It has all that wit has" in why) == (source == "the witness")
