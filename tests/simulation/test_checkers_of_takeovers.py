"""The checkers find each violation of the rules for takeovers and for the old leader."""

from dataclasses import replace

import pytest

from flightmode.model.cluster.cluster_state import ClusterPause, CommitMode
from simulator.checkers.checker import FORCED
from simulator.checkers.no_false_failover import the_ttl_is_waited_for
from simulator.checkers.nothing_lost import nothing_acknowledged_is_lost
from simulator.checkers.old_primary_stops import who_is_replaced_stops
from simulator.checkers.one_holder import one_holder_per_term
from simulator.checkers.permission import permission_ends_in_time
from simulator.history import Acknowledged, BecamePrimary, PermissionEnded, RanBeside
from tests.simulation.checkers_of_takeovers_setup import NEW, OLD, changed
from tests.simulation.checkers_setup import PAUSED, TAKEN_OVER, found

BESIDE = RanBeside(45.2, "ams", NEW, for_s=5.2, heard_s=0.0, bound=True)


def test_an_old_primary_that_runs_on_after_its_time_is_found() -> None:
    (broken,) = found(who_is_replaced_stops, BESIDE, replace(BESIDE, at_s=45.5, for_s=5.5))
    assert broken.invariant == "I8"
    assert not found(who_is_replaced_stops, replace(BESIDE, for_s=4.9))
    assert not found(who_is_replaced_stops, replace(BESIDE, bound=False))


def test_one_without_a_deadline_is_found_when_it_could_have_heard() -> None:
    alone = replace(BESIDE, bound=False, heard_s=3.2)
    (broken,) = found(who_is_replaced_stops, alone)
    assert broken.invariant == "I3"
    paused = replace(NEW, pause=ClusterPause(1e9, "a person"))
    assert found(who_is_replaced_stops, replace(alone, state=paused))
    assert not found(who_is_replaced_stops, replace(alone, state=replace(paused, passed_over=())))


@pytest.mark.parametrize("reason", [f"ada {FORCED}", "ams has been silent for 5.0 s"])
def test_who_does_not_wait_for_the_ttl_is_found(reason: str) -> None:
    renewed = replace(TAKEN_OVER, at_s=20.0, old=OLD, new=OLD)
    (broken,) = found(the_ttl_is_waited_for, renewed, changed(OLD, reason, 24.5))
    assert (broken.invariant, "4.50 s" in broken.what) == ("I8", True)
    assert not found(the_ttl_is_waited_for, renewed, changed(OLD, reason, 25.0))


def test_who_is_forced_while_the_old_primary_has_a_deadline_and_runs_is_found() -> None:
    forced = changed(OLD, f"ada {FORCED}", 25.0, ran=True)
    (broken,) = found(permission_ends_in_time, forced)
    assert broken.invariant == "I8"
    alone = replace(OLD, mode=CommitMode.SOLO, sync=())
    for old in (alone, PAUSED):
        assert not found(permission_ends_in_time, replace(forced, old=old))


def test_only_who_was_cut_off_may_acknowledge_beside_who_was_forced() -> None:
    alone = replace(OLD, mode=CommitMode.SOLO, sync=())
    forced = changed(alone, f"ada {FORCED}", 25.0)
    told = Acknowledged(26.0, "ams", 7)
    assert not found(nothing_acknowledged_is_lost, forced, told)
    (broken,) = found(nothing_acknowledged_is_lost, forced, replace(told, node="ber"))
    assert broken.invariant == "I3"
    fenced = PermissionEnded(25.5, "ams", "void", True, NEW, True, True, 0.0)
    assert found(nothing_acknowledged_is_lost, forced, fenced, told)
    hung = replace(fenced, hung=True)
    assert not found(nothing_acknowledged_is_lost, forced, hung, told)
    assert found(nothing_acknowledged_is_lost, forced, hung, replace(told, at_s=27.7))


def test_what_a_forced_node_was_counted_on_for_must_not_be_missing() -> None:
    rows = (Acknowledged(10.0, "ams", 1), Acknowledged(11.0, "ams", 2))
    forced = changed(replace(OLD, sync=("fra",)), f"ada {FORCED}", 25.0)
    primary = BecamePrimary(25.2, "fra", 2, True, frozenset({1}), forced.new)
    (broken,) = found(nothing_acknowledged_is_lost, *rows, forced, primary)
    assert broken.invariant == "I2"
    alone = changed(replace(OLD, mode=CommitMode.SOLO, sync=()), f"ada {FORCED}", 25.0)
    assert not found(nothing_acknowledged_is_lost, *rows, alone, primary)


def test_a_third_node_that_becomes_a_primary_after_a_forced_failover_is_found() -> None:
    forced = changed(replace(OLD, mode=CommitMode.SOLO, sync=()), f"ada {FORCED}", 25.0)
    late = BecamePrimary(30.0, "ams", 3, True, frozenset(), forced.new)
    assert not found(one_holder_per_term, forced, late)
    (broken,) = found(one_holder_per_term, forced, replace(late, node="ber"))
    assert broken.invariant == "I1"


def test_two_histories_of_one_name_are_found_but_for_one_that_nobody_goes_on_with() -> None:
    """A node that is promoted by force doesn't know which timelines have existed."""
    ber = replace(NEW, term=1, leader="ber", passed_over=())
    first = BecamePrimary(10.0, "ber", 2, True, frozenset(), ber)
    again = BecamePrimary(30.0, "fra", 2, True, frozenset(), NEW)
    (broken,) = found(one_holder_per_term, first, changed(OLD, "ams is lost", 25.0), again)
    assert broken.invariant == "I1"
    forced = changed(OLD, f"ada {FORCED}", 25.0)
    assert forced.new is not None
    assert found(one_holder_per_term, first, forced, again), "ber may be gone on with"
    copied = replace(forced, new=replace(forced.new, passed_over=("ams", "ber")))
    assert not found(one_holder_per_term, first, copied, again)
