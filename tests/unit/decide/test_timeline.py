"""A timeline number is used once (B3).  In these views the cluster is on timeline 3."""

from dataclasses import replace

import pytest

from flightmode.backups.rules.lineage import keeps_commits
from flightmode.decide.next_decision import decide
from flightmode.decide.next_timeline import next_timeline
from flightmode.model.cluster.action import Promote, SwapState
from flightmode.model.cluster.cluster_state import ClusterState, RequestKind
from flightmode.model.cluster.view import LastRenewal, View
from flightmode.model.postgres.postgres_state import PostgresRunState
from flightmode.model.wal.timeline import StoredTimeline, TimelineHistory, TimelineSwitch
from tests.unit.decide.views import (
    AMS,
    DETACHED,
    HERE,
    NOW_S,
    ON_3,
    PRIMARY,
    SOLO,
    SYNC,
    SYSTEM,
    follower,
    member,
    request,
    seen,
    store,
    verbs,
)

FORCE = (request(RequestKind.FAILOVER, "fra", without_witness=True),)
LED = replace(SOLO, leader="fra", previous="ams")


def on(timeline: int) -> TimelineHistory:
    return TimelineHistory(timeline, (*ON_3.ancestors, TimelineSwitch(3, HERE)))


def claiming(state: ClusterState, **in_etcd: object) -> View:
    return follower(server=DETACHED, store=store(state, state_changed_s=NOW_S - 5.1, **in_etcd))


def leading(state: ClusterState, **in_etcd: object) -> View:
    """fra leads, and its agent has just started: it remembers nothing of the claim."""
    renewed = LastRenewal(3, NOW_S - 0.1, solo=True)
    return follower(server=DETACHED, store=store(state, **in_etcd), renewed=renewed)


def written(view: View) -> ClusterState:
    (swap,) = (each for each in decide(view).actions if isinstance(each, SwapState))
    return swap.state


def skipped(view: View) -> tuple[int, ...]:
    (promote,) = (each for each in decide(view).actions if isinstance(each, Promote))
    return promote.skipped


@pytest.mark.parametrize(
    ("used", "reserved", "ordinary", "forced"),
    [((), 0, 4, 5), ((1, 3), 3, 4, 5), ((4,), 0, 5, 6), ((9, 4), 3, 10, 11), ((3,), 5, 5, 7)],
)
def test_the_rule(used: tuple[int, ...], reserved: int, ordinary: int, forced: int) -> None:
    assert next_timeline(3, used, drops_commits=False, reserved=reserved) == ordinary
    assert next_timeline(3, used, drops_commits=True, reserved=reserved) == forced


def test_the_backups_tell_a_forced_failover_from_an_ordinary_one() -> None:
    assert keeps_commits(ON_3, on(written(claiming(SYNC)).timeline))
    assert not keeps_commits(ON_3, on(written(claiming(SOLO, requests=FORCE)).timeline))


def test_an_ordinary_failover_needs_no_placeholder_and_no_second_swap() -> None:
    assert written(claiming(replace(SYNC, timeline=3))).timeline == 4
    view = leading(replace(LED, timeline=4, passed_over=("lhr",)))
    assert (verbs(decide(view)), skipped(view)) == (["LiftFence", "Promote"], ())


@pytest.mark.parametrize(("state", "requests", "expected"), [(SYNC, (), 8), (SOLO, FORCE, 9)])
def test_a_claim_goes_above_every_number_that_is_known(state: ClusterState, requests: object, expected: int) -> None:
    dead = (seen(member(AMS, PRIMARY, history=on(7)), ago_s=3600),)
    plain = claiming(state, requests=requests)
    views = (
        claiming(state, requests=requests, members=dead),
        claiming(state, requests=requests, stored_timeline=StoredTimeline(SYSTEM, 7)),
        replace(plain, server=replace(DETACHED, newest_timeline=7)),
    )
    assert [written(view).timeline for view in views] == [expected] * 3


def test_the_numbers_of_another_database_do_not_count() -> None:
    stranger = (seen(member(AMS, PRIMARY, history=on(7), system_identifier="1", run=PostgresRunState.STOPPED)),)
    view = claiming(SYNC, members=stranger, stored_timeline=StoredTimeline("1", 7))
    assert written(view).timeline == 4


def test_a_forced_leader_that_published_nothing_keeps_its_number() -> None:
    assert written(claiming(replace(SOLO, timeline=5), requests=FORCE)).timeline == 7


@pytest.mark.parametrize("passed_over", [("ams",), ()], ids=["restarted agent", "handed back"])
def test_the_promotion_takes_the_reserved_number(passed_over: tuple[str, ...]) -> None:
    view = leading(replace(LED, timeline=6, passed_over=passed_over))
    assert (verbs(decide(view)), skipped(view)) == (["LiftFence", "Promote"], (4, 5))


@pytest.mark.parametrize("reserved", [0, 3])
def test_a_forced_term_of_an_older_release_or_a_person_reserves_first(reserved: int) -> None:
    view = leading(replace(LED, timeline=reserved, passed_over=("ams",)))
    assert verbs(decide(view)) == ["LiftFence", "reserve timeline", "Promote"]
    assert (written(view).timeline, skipped(view)) == (5, (4,))


def test_a_number_that_was_taken_since_the_claim_is_avoided() -> None:
    view = leading(replace(LED, timeline=4), stored_timeline=StoredTimeline(SYSTEM, 4))
    assert (written(view).timeline, skipped(view)) == (5, (4,))


def test_a_switchover_takes_the_next_number_although_a_third_node_was_passed_over() -> None:
    view = leading(replace(LED, timeline=3, given=True, passed_over=("lhr",)))
    assert verbs(decide(view)) == ["LiftFence", "take up", "Promote"]
    assert (written(view).timeline, written(view).given, skipped(view)) == (4, False, ())
