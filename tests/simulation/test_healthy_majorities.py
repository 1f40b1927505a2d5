"""A majority that is healthy has a primary, also while a fault or a pause lasts."""

import pytest

from simulator.fault import Fault
from tests.simulation.stories import AT_S, fenced, gap_s, leaders, play

PAUSE = Fault(AT_S - 3.0, "ask", other="pause", amount=40.0)


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.0, 0.3, 0.6, 0.9])
def test_an_etcd_that_reads_and_refuses_writes_costs_no_commit(later_s: float) -> None:
    """The standby promises not to take over, as when etcd is silent (S6)."""
    result = play(Fault(AT_S + later_s, "fill etcd", lasts_s=40.0), lasts_s=70.0)
    assert leaders(result) == ["ams"]
    assert fenced(result) == []
    assert gap_s(result, AT_S) < 1.0


@pytest.mark.slow
@pytest.mark.parametrize("paused", [(), (PAUSE,)], ids=["running", "paused"])
@pytest.mark.parametrize("later_s", [0.3, 0.5, 0.6, 0.7, 0.8, 0.9, 1.0])
def test_a_restart_ends_although_its_agent_dies_in_the_middle(later_s: float, paused: tuple[Fault, ...]) -> None:
    """Only the request in etcd tells the next agent that PostgreSQL must start again."""
    result = play(
        *paused,
        Fault(AT_S, "ask", "leader", other="restart"),
        Fault(AT_S + later_s, "kill agent", "ams", 1.0),
        lasts_s=60.0,
    )
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 3.0


@pytest.mark.slow_but_first
@pytest.mark.parametrize("later_s", [0.005, 0.02, 0.1])
def test_who_was_fenced_in_a_pause_starts_again_although_its_agent_dies(later_s: float) -> None:
    """Setting the clock back ends the long permission of a pause.

    The fence remembers that it stopped PostgreSQL, so the next agent knows it too.
    """
    result = play(
        PAUSE,
        Fault(AT_S, "jump", "ams", 35.0, amount=-60.0),
        Fault(AT_S + later_s, "kill agent", "ams", 1.0),
        lasts_s=60.0,
    )
    assert leaders(result) == ["ams"]
    assert gap_s(result, AT_S) < 3.0


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.005, 0.01, 0.02])
def test_a_term_goes_back_when_the_fence_of_its_new_leader_stays_away(later_s: float) -> None:
    """The target has accepted the term but is not promoted yet.  The old primary is healthy."""
    result = play(
        Fault(AT_S, "strike target", "", 30.0, "kill fence", later_s),
        Fault(AT_S + 0.1, "ask", other="switchover"),
        lasts_s=60.0,
    )
    assert leaders(result) == ["ams", "fra", "ams"]
    assert gap_s(result, AT_S) < 3.0
