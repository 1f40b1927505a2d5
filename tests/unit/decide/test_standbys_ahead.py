"""A leader lists the standby that has replayed what its primary lost, and no other (S15)."""

from dataclasses import replace
from typing import Any

import pytest

from flightmode.decide import decide
from flightmode.decide.only_copy import describe_only_copy
from flightmode.decide.primary_permission import build_renewal
from flightmode.model.cluster.action import Detach, MarkAhead
from flightmode.model.cluster.cluster_state import StandbyAhead
from flightmode.model.cluster.view import JobKind, View
from flightmode.model.postgres.postgres_state import PostgresRunState, WalRetention
from flightmode.model.wal.lsn import Lsn
from tests.unit.decide import views
from tests.unit.decide.views import FRA, HERE, ON_3, PRIMARY, SOLO, STANDBY, member, seen, store, verbs

MORE = Lsn(HERE + 8)
SEGMENT = 4 << 20
LISTED = replace(SOLO, ahead=(StandbyAhead("fra", MORE),))


def leading(ago_s: float = 99, passed_over: tuple[str, ...] = (), **changes: Any) -> View:
    record = seen(member(FRA, STANDBY, **{"replayed": MORE, **changes}), ago_s=ago_s)
    return views.solo_leader(store=store(replace(SOLO, passed_over=passed_over), members=(record,)))


def test_the_finding_outlasts_a_failed_swap() -> None:
    passed = replace(leading(), server=replace(PRIMARY, position=Lsn(MORE + 8)), memory=decide(leading()).memory)
    assert build_renewal(passed).state.ahead == LISTED.ahead


@pytest.mark.parametrize(
    "view",
    [
        pytest.param(replace(leading(9), looked_s=views.NOW_S - 10), id="a stall after the look"),
        pytest.param(replace(leading(), renewed=None), id="the first read"),
        pytest.param(replace(leading(), server=views.CRASHED), id="no primary"),
        pytest.param(leading(replayed=HERE, position=MORE), id="half a record"),
        pytest.param(leading(history=ON_3.truncate_at(2)), id="a failover"),
        pytest.param(leading(passed_over=("fra",)), id="a restore"),
        pytest.param(leading(system_identifier="1"), id="a major upgrade"),
        pytest.param(leading(run=PostgresRunState.STOPPED), id="a rewind"),
    ],
)
def test_a_healthy_standby_is_not_listed(view: View) -> None:
    assert build_renewal(view).state.ahead == ()


def after_own_record(silent_s: float = 9, following: str | None = "ams", **changes: Any) -> View:
    own = member(views.AMS, PRIMARY, **{"position": MORE, "wall_s": views.WALL_S, **changes})
    standby = member(FRA, STANDBY, wall_s=views.WALL_S - silent_s, following=following)
    return views.solo_leader(store=store(SOLO, members=(seen(own, ago_s=0), seen(standby))))


def test_a_leader_behind_its_own_record_lists_a_silent_standby() -> None:
    assert decide(after_own_record()).memory.standbys_ahead == LISTED.ahead
    crashed = decide(replace(after_own_record(), server=views.CRASHED)).memory
    started = decide(replace(after_own_record(run=PostgresRunState.STOPPED), memory=crashed)).memory
    assert (started.standbys_ahead, started.last_as_primary) == (LISTED.ahead, None)


@pytest.mark.parametrize(
    "changes",
    [
        {"silent_s": 1},
        {"following": None},
        {"position": HERE},
        {"machine": "a namesake"},
        {"run": PostgresRunState.STANDBY},
        {"history": ON_3.truncate_at(2)},
        {"system_identifier": "1"},
    ],
)
def test_its_own_record_lists_no_other_standby(changes: dict[str, Any]) -> None:
    assert build_renewal(after_own_record(**changes)).state.ahead == ()


def after_renewals(count: int, machine: str | None = None, term: int = SOLO.term) -> View:
    """The primary has passed every record, and the agent's last look was so many renewals ago."""
    before = after_own_record(position=HERE)
    now = before if machine is None else after_own_record(position=HERE, machine=machine)
    state = replace(SOLO, renewal=SOLO.renewal + count, term=term)
    return replace(now, store=replace(now.store, state=state), memory=decide(before).memory)


def test_a_leader_that_has_forgotten_renewals_lists_its_standby_once_it_has_a_primary() -> None:
    view, listed = after_renewals(2), (StandbyAhead("fra", HERE),)
    assert decide(view).memory.standbys_ahead == listed
    crashed = decide(replace(view, server=views.CRASHED)).memory
    assert crashed.standbys_ahead == ()
    started = decide(replace(view, memory=crashed)).memory
    assert (started.standbys_ahead, started.was_set_back) == (listed, False)


@pytest.mark.parametrize(
    "changes", [{"count": 1}, {"count": -3}, {"count": 9, "machine": "a namesake"}, {"count": 9, "term": SOLO.term + 2}]
)
def test_other_renewals_list_nobody(changes: dict[str, Any]) -> None:
    assert decide(after_renewals(**changes)).memory.standbys_ahead == ()


def list_after(first: View, *later: View) -> list[str]:
    memory = decide(first).memory
    for view in later:
        memory = decide(replace(view, memory=memory)).memory
    return [each.name for each in memory.standbys_ahead]


def test_a_namesake_may_renew_between_two_of_its_records() -> None:
    assert list_after(after_renewals(9, "a namesake"), after_renewals(11)) == []


def test_a_counter_that_etcd_gets_back_is_not_forgotten() -> None:
    assert list_after(after_renewals(-3), after_renewals(1)) == []


def test_the_count_begins_with_an_own_renewal_and_outlasts_a_freeze() -> None:
    assert list_after(replace(after_own_record(position=HERE), renewed=None), after_renewals(9)) == []
    assert list_after(*map(after_renewals, range(4))) == []
    assert list_after(replace(after_renewals(0), renewed=None), after_renewals(2)) == ["fra"]


def test_a_primary_that_its_fence_is_about_to_stop_leaves_the_standby_promotable() -> None:
    woken = replace(after_renewals(9), renewed=None)
    assert list_after(woken, replace(after_renewals(10), server=views.CRASHED)) == []
    assert list_after(woken, after_renewals(10)) == ["fra"]


@pytest.mark.parametrize(
    ("run", "terms_ago", "listed"),
    [("PRIMARY", 1, []), ("STOPPED", 1, []), ("ABSENT", 0, []), ("STOPPED", 0, ["fra"]), ("STANDBY", 1, ["fra"])],
)
def test_forgotten_renewals_list_only_a_node_that_may_have_followed(run: str, terms_ago: int, listed: Any) -> None:
    view = after_renewals(9)
    other = seen(member(FRA, STANDBY, run=PostgresRunState[run], term=SOLO.term - terms_ago))
    assert list_after(replace(view, store=replace(view.store, members=(view.store.members[0], other)))) == listed


@pytest.mark.parametrize(("behind", "is_listed"), [(8, False), (SEGMENT - 48, False), (SEGMENT, True)])
def test_a_wal_switch_excuses_only_its_own_segment(behind: int, is_listed: bool) -> None:
    end = Lsn(64 * SEGMENT)
    server = replace(PRIMARY, position=Lsn(end - behind), retention=WalRetention(segment_bytes=SEGMENT))
    assert bool(build_renewal(replace(leading(replayed=end), server=server)).state.ahead) == is_listed


@pytest.mark.parametrize("told", [{}, {"ahead_until": MORE}, {"run": PostgresRunState.ABSENT}, {"job": JobKind.CLONE}])
def test_the_entry_ends_with_the_mark_or_the_data(told: dict[str, Any]) -> None:
    view = views.solo_leader(store=store(LISTED, members=(seen(member(FRA, STANDBY, **told)),)))
    assert build_renewal(view).state.ahead == (() if told else LISTED.ahead)


@pytest.mark.parametrize(("server", "before"), [(STANDBY, (Detach(3),)), (views.STOPPED_STANDBY, ())])
def test_a_listed_node_marks_its_data_first(server: Any, before: Any) -> None:
    decision = decide(views.follower(store=store(LISTED), server=server))
    assert decision.actions[: len(before) + 1] == (*before, MarkAhead(3, MORE))
    assert (decision.problem or "").startswith("FM633")
    assert describe_only_copy(store(LISTED), member(FRA, server))


def test_a_new_copy_waits_until_the_entry_is_gone() -> None:
    steps = [verbs(decide(views.follower(store=store(x), server=views.ABSENT))) for x in (LISTED, SOLO)]
    assert steps == [[], ["Clone"]]
