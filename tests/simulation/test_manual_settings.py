"""Somebody else sets what safety rests on, and something breaks beside it."""

from simulator.fault import Fault
from tests.simulation.stories import AT_S, leaders, play


def test_a_standby_that_commits_did_not_wait_for_is_not_promoted() -> None:
    """Somebody let them through while its link was down.  That they wait again brings nothing back:
    what counts is that it was recorded (S2)."""
    result = play(
        Fault(AT_S, "cut", "fra", 12.0, other="ams"),
        Fault(AT_S + 0.03, "override names", "ams", 10.0, ""),
        Fault(AT_S + 0.6, "power", "ams", 12.0),
    )
    assert leaders(result) == ["ams"]
