"""A person overrides a setting that safety depends on, and another fault happens meanwhile."""

from simulator.fault import Fault
from tests.simulation.stories import AT_S, leaders, play


def test_a_standby_that_commits_did_not_wait_for_is_not_promoted() -> None:
    """A person cleared synchronous_standby_names while the standby's link was down.

    Setting it again doesn't give the standby the missed commits, so the leader must record its
    removal from the sync set (S2).
    """
    result = play(
        Fault(AT_S, "cut", "fra", 12.0, other="ams"),
        Fault(AT_S + 0.03, "override names", "ams", 10.0, ""),
        Fault(AT_S + 0.6, "power", "ams", 12.0),
    )
    assert leaders(result) == ["ams"]
