"""S9: a node that fails to rejoin tries less and less often, but never gives up."""

from dataclasses import replace
from itertools import pairwise

import pytest

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.cluster_state import RequestKind
from flightmode.model.cluster.view import JobKind, JobResult, View
from flightmode.model.postgres.postgres_state import PostgresView
from tests.unit.decide import views as v

ERROR = "FM201: pg_basebackup exited with 1"
FAILURES = [
    (v.ABSENT, JobKind.CLONE, ERROR),
    (v.STOPPED_STANDBY, JobKind.START, "FM205: the port is taken"),
    (v.STOPPED_STANDBY, JobKind.START, None),
]


def build_failing(server: PostgresView, result: JobResult, for_s: float = 3600.0) -> View:
    memory = v.memory(watched=(), failing_since_s=v.NOW_S - for_s)
    return v.follower(server=server, store=v.store(v.SOLO), results=(result,), memory=memory)


def list_waits_s(server: PostgresView, kind: str, error: str | None) -> list[float]:
    """Let each attempt fail at once, for twenty minutes."""
    view = v.follower(server=server, store=v.store(v.SOLO))
    attempts_s = []
    for second in range(1200):
        now_s = v.NOW_S + second
        members = tuple(replace(seen, changed_s=now_s) for seen in view.store.members)
        view = replace(view, now_s=now_s, store=replace(view.store, members=members, read_s=now_s))
        decision = decide(view)
        view = replace(view, memory=decision.memory)
        if v.verbs(decision):
            attempts_s.append(now_s)
            view = replace(view, results=(JobResult(kind, 3, now_s, error),))
        else:
            assert (decision.problem or "").startswith(error or "FM612")
    return [later_s - earlier_s for earlier_s, later_s in pairwise(attempts_s)]


@pytest.mark.slow_but_first
@pytest.mark.parametrize(("server", "kind", "error"), FAILURES)
def test_the_wait_grows_from_five_seconds_to_two_minutes(server: PostgresView, kind: str, error: str | None) -> None:
    waits_s = list_waits_s(server, kind, error)
    assert waits_s == sorted(waits_s)
    assert (waits_s[0], waits_s[-1]) == (5, 120)
    assert len(waits_s) < 20


@pytest.mark.parametrize(("server", "kind", "error"), FAILURES)
def test_a_reinit_does_not_wait(server: PostgresView, kind: str, error: str | None) -> None:
    view = build_failing(server, v.result(kind, error=error, ago_s=1))
    view = replace(view, store=v.store(v.SOLO, requests=(v.request(RequestKind.REINIT, "fra"),)))
    decision = decide(replace(view, memory=decide(view).memory))
    assert v.verbs(decision) == ["Clone"]
    assert decision.memory.failing_since_s is None


@pytest.mark.parametrize(("ago_s", "verbs"), [(19, []), (21, ["Clone"])])
def test_a_reinit_that_keeps_failing_waits_twenty_seconds(ago_s: float, verbs: list[str]) -> None:
    view = build_failing(v.ABSENT, v.result(JobKind.CLONE, error=ERROR, ago_s=ago_s))
    memory = replace(view.memory, task="r1", task_stage="clone", task_since_s=v.NOW_S - 4000)
    store = v.store(v.SOLO, requests=(v.request(RequestKind.REINIT, "fra"),))
    assert v.verbs(decide(replace(view, memory=memory, store=store))) == verbs


def test_without_a_primary_a_start_is_tried_as_often_as_at_first() -> None:
    view = build_failing(v.STOPPED_STANDBY, v.result(JobKind.START, ago_s=6))
    assert v.verbs(decide(view)) == []
    silent = (v.seen(v.ALL_WELL[0].member, ago_s=30), *v.ALL_WELL[1:])
    assert v.verbs(decide(replace(view, store=v.store(v.SOLO, members=silent)))) == ["StartPostgres"]


def test_a_copy_that_succeeds_is_started_at_once() -> None:
    view = build_failing(v.STOPPED_STANDBY, v.result(JobKind.CLONE))
    view = replace(view, results=(*view.results, v.result(JobKind.REWIND, error=ERROR, ago_s=9)))
    assert v.verbs(decide(view)) == ["StartPostgres"]


@pytest.mark.parametrize(("ran_s", "is_forgotten"), [(3, False), (11, True)])
def test_the_failures_are_forgotten_once_the_standby_has_run_for_a_while(ran_s: float, is_forgotten: bool) -> None:
    view = build_failing(v.STANDBY, v.result(JobKind.START, ago_s=ran_s))
    assert (decide(view).memory.failing_since_s is None) == is_forgotten
