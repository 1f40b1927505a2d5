"""I7: during a pause no role changes, and the primary keeps serving."""

import pytest

from simulator.fault import Fault
from simulator.history import BecamePrimary, PermissionEnded
from tests.simulation.stories import AT_S, gap_s, leaders, play

PAUSED = Fault(AT_S, "ask", "", other="pause", amount=60.0)


@pytest.mark.slow
def test_a_clock_that_is_set_in_a_pause_costs_nothing() -> None:
    """The fence's deadline moves earlier by the size of the step, but is still far away."""
    result = play(PAUSED, Fault(AT_S + 5.0, "jump", "ams", 0.0, amount=0.8))
    assert not [each for each in result.history.of(PermissionEnded) if each.primary]
    assert leaders(result) == ["ams"]


@pytest.mark.slow
def test_a_clock_that_is_set_by_more_than_a_pause_costs_a_restart_and_not_the_pause() -> None:
    """The fence can't tell a step of the clock from a machine that stood still."""
    result = play(PAUSED, Fault(AT_S + 5.0, "jump", "ams", 0.0, amount=-70.0))
    ends = [each for each in result.history.of(PermissionEnded) if each.primary]
    # Healing corrects the clock at the end of the run, which can be a second jump.
    assert {each.why for each in ends} == {"clock jump"}
    for ended in ends:
        again = [each for each in result.history.of(BecamePrimary) if each.at_s > ended.at_s]
        assert again[0].node == "ams"
        assert again[0].at_s - ended.at_s < 10.0
    assert leaders(result) == ["ams"]


@pytest.mark.slow
def test_what_was_ended_in_a_pause_by_others_stays_down_although_a_clock_is_set() -> None:
    """A person may have paused the cluster and stopped PostgreSQL in order to work on it."""
    result = play(
        PAUSED,
        Fault(AT_S + 3.0, "kill postgres", "ams"),
        Fault(AT_S + 8.0, "jump", "ams", 0.0, amount=0.8),
    )
    again = [each for each in result.history.of(BecamePrimary) if each.at_s > AT_S]
    assert all(each.at_s > AT_S + 50.0 for each in again)


@pytest.mark.slow
@pytest.mark.parametrize("expires_s", [0.05, 0.1, 0.15])
def test_a_restart_that_expires_while_it_is_under_way_is_carried_through(expires_s: float) -> None:
    """PostgreSQL is down by then, and only the request says that it must start again."""
    restart = Fault(AT_S + 2.0, "ask briefly", "ams", other="restart", amount=expires_s)
    assert gap_s(play(PAUSED, restart), AT_S) < 3.0
