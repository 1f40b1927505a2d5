"""`failover --trust-backups` succeeds only when a primary runs with the backups' WAL."""

from dataclasses import replace

import pytest

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.action import ExtendRequest, FinishRequest
from flightmode.model.cluster.cluster_state import ClusterRequest, RequestKind
from flightmode.model.cluster.view import JobKind, RunningAgentJob, View
from tests.unit.decide import views as v
from tests.unit.decide.recovery.after_boot_setup import FAILED, MORE, answered, booted, fra, stored_on_5

TRUST = v.request(RequestKind.FAILOVER, "ams", trust_backups=True)
ASKING = booted(v.SYNC, fra(), stored_on_5(v.HERE, is_guessed=False))


def with_request(before: View, asked: ClusterRequest = TRUST) -> View:
    return replace(before, store=replace(before.store, requests=(asked,)))


def list_outcomes(before: View) -> list[bool]:
    return [each.ok for each in decide(with_request(before)).actions if isinstance(each, FinishRequest)]


def test_a_failed_replay_fails_the_request() -> None:
    adding = replace(answered(ASKING, trust_backups=True), server=v.DETACHED)
    assert list_outcomes(adding) == []
    assert list_outcomes(replace(adding, results=(*adding.results, FAILED))) == [False]


def test_the_request_outlasts_a_long_replay() -> None:
    job = RunningAgentJob(JobKind.COMPLETE, 3, v.NOW_S)
    adding = replace(answered(ASKING, trust_backups=True), server=v.DETACHED, job=job)
    actions = decide(with_request(adding, replace(TRUST, expires_wall_s=adding.wall_s + 1))).actions
    assert any(isinstance(each, ExtendRequest) for each in actions)


@pytest.mark.parametrize("answer", [TRUST, None, replace(TRUST, trust_backups=False, drop_commits=True)])
def test_a_primary_alone_is_no_success(answer: ClusterRequest | None) -> None:
    """An agent that restarts forgets the answer, and goes on without a storage that is silent by then."""
    serving = v.leader()
    assert list_outcomes(replace(serving, memory=replace(serving.memory, storage_answer=answer))) == [answer is TRUST]


def test_the_request_ends_before_another_node_gets_the_lead() -> None:
    behind = booted(v.SYNC, fra(MORE), stored_on_5(MORE, is_guessed=False), storage_answer=TRUST)
    assert list_outcomes(behind) == [False]


def test_the_answer_never_forces_a_claim() -> None:
    waiting = v.follower(store=v.store(v.SOLO, state_changed_s=v.NOW_S - 99), server=v.DETACHED)
    left = replace(TRUST, node="fra")
    assert decide(with_request(waiting, left)).rule == decide(waiting).rule
    assert decide(with_request(waiting, replace(left, trust_backups=False))).rule != decide(waiting).rule
