"""A standby keeps the commits that its leader has lost on their common timeline, until `reinit` (FM633)."""

import pytest

from simulator.conditions import fair
from simulator.fault import Fault
from simulator.run import Plan, run
from tests.simulation.stories import leaders, states, story

pytestmark = pytest.mark.slow

LOSS = (
    Fault(10, "forget", "ams", other="kill postgres", amount=26),
    Fault(30, "power", "fra", 8),
    Fault(36, "replace witness", lasts_s=1),
)
REINIT_S = 95


@pytest.mark.parametrize(
    "faults",
    [
        (),
        (Fault(70, "kill agent", "fra", 1),),
        (Fault(70, "kill postgres", "fra"),),
        (Fault(70, "power", "fra", 1),),
        (Fault(68, "lose slot", "fra"), Fault(70, "power", "fra", 1)),
        (Fault(48, "power", "ams", 1), Fault(70, "power", "fra", 1)),
    ],
    ids=lambda faults: ", ".join(map(str, faults)),
)
def test_it_follows_again_only_after_a_reinit(faults: tuple[Fault, ...]) -> None:
    reinit = Fault(REINIT_S, "ask", "fra", other="reinit")
    result = run(Plan(7, fair(), (*LOSS, *faults, reinit), REINIT_S + 10, witness=True))
    steps = [what for at_s, who, what in result.history.story if who == "fra" and at_s < REINIT_S]
    assert leaders(result) == ["ams"], story(result)
    assert not any(state.sync for at_s, state in states(result) if 36 < at_s < REINIT_S), story(result)
    assert steps[-1].startswith("following: ahead"), story(result)
    assert states(result)[-1][1].sync == ("fra",)
    assert result.violations == []
