"""A fence that does not answer."""

import pytest

from simulator import regression_plans
from simulator.fault import Fault
from simulator.history import StateChanged
from simulator.run import run
from tests.simulation.stories import play, story


@pytest.mark.slow
def test_a_leader_alone_whose_fence_hangs_goes_on_to_renew_while_its_standby_returns() -> None:
    """Adding the standby now would fail the invariant check (FM698), and block the renewals too."""
    plan = regression_plans.load(regression_plans.KEPT / "a-standby-returns-while-the-fence-hangs.json")
    history = run(plan).history
    (hangs,) = (fault for fault in plan.faults if fault.kind == "hang fence")
    assert not [what for _, _, what in history.story if "FM698" in what]
    swaps = [f.at_s for f in history.of(StateChanged) if f.node == "ams"]
    during = [at_s for at_s in swaps if hangs.at_s < at_s < hangs.at_s + hangs.lasts_s]
    # Each query of the hung fence takes a second.
    assert len(during) > hangs.lasts_s / 3


def test_a_new_cluster_raises_no_alarm_while_a_fence_comes_up() -> None:
    """A node whose fence is not up yet must not be mistaken for a node with data (FM611)."""
    result = play(Fault(0.0, "kill fence", "fra", 3.0), lasts_s=10.0)
    told = story(result)
    assert "bootstrap: create" in told, told
    assert "bootstrap: refuse" not in told, told
    assert "kill the leftover processes of a dead PostgreSQL" not in told, told
