"""Nodes in different data centres: each call to etcd takes two round trips."""

from dataclasses import replace

import pytest

from flightmode.model.cluster.cluster_state import CommitMode
from flightmode.model.cluster.latency_timing_rules import FARTHEST_S
from simulator.fault import Fault
from simulator.history import Acknowledged
from simulator.run import Result, plan_of, run
from tests.simulation.stories import AT_S, fenced, leaders, play, states, story

SAFETY = {"I1", "I2", "I3", "I4", "I5", "I8", "I10"}


def far(round_trip_s: float) -> Fault:
    return Fault(10.0, "far apart", amount=round_trip_s)


def pause_s(result: Result) -> float:
    """From the last commit on ams until fra tells the proxies that it serves."""
    last_s = max(each.at_s for each in result.history.of(Acknowledged) if each.node == "ams")
    told = result.history.story
    serves = (at_s for at_s, who, what in told if who == "fra" and "leading: serve" in what)
    return next(serves) - last_s


@pytest.mark.slow
def test_the_longest_distance_and_lost_packets_are_no_failure() -> None:
    lossy = (Fault(10.0, "lose packets", name, 30.0, amount=0.01) for name in ("ams", "fra"))
    result = play(far(FARTHEST_S), *lossy, lasts_s=40.0)
    assert leaders(result) == ["ams"]
    assert fenced(result) == []
    assert [state.mode for at_s, state in states(result) if at_s > 10.0] in ([], [CommitMode.SYNC])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "round_trips"),
    [
        pytest.param(Fault(AT_S, "ask", other="switchover"), 20, marks=pytest.mark.slow),
        (Fault(AT_S, "kill postgres", "ams"), 18.5),
    ],
    ids=["switchover", "kill"],
)
def test_a_takeover_wastes_no_round_trips(fault: Fault, round_trips: float) -> None:
    """The mean over several moments of the leader's cycle of renewals."""
    moments = [replace(fault, at_s=AT_S + 0.17 * each) for each in range(6)]
    pauses_s = [pause_s(play(far(0.1), each, lasts_s=27.0)) for each in moments]
    assert sum(pauses_s) / len(pauses_s) < round_trips * 0.1


def test_the_standby_takes_a_handover_in_time_at_the_longest_distance() -> None:
    result = play(far(FARTHEST_S), Fault(AT_S, "kill postgres", "ams"), lasts_s=27.0)
    assert leaders(result) == ["ams", "fra"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_distance_beside_other_faults_breaks_no_safety_rule(seed: int) -> None:
    """The checkers' limits of time are for nodes in one place."""
    plan = plan_of(seed)
    again = (replace(far(0.1), at_s=at_s) for at_s in range(10, int(plan.lasts_s), 5))
    result = run(replace(plan, faults=(*plan.faults, *again)))
    assert [each for each in result.violations if each.invariant in SAFETY] == [], story(result)
