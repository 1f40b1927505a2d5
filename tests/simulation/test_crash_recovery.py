"""S8: clients see the commits that crash recovery replays only once a standby has them too."""

import pytest

from simulator.conditions import fair
from simulator.fault import Fault
from simulator.run import Plan, run
from tests.simulation.stories import AT_S, story


@pytest.mark.slow_but_first
@pytest.mark.parametrize("seed", [3, 4, 5, 6])
def test_what_only_a_restarted_primary_has_is_shown_to_nobody(seed: int) -> None:
    """After the third crash the primary restarts in place, while the link to the standby is slow.

    A client reads as soon as it may, and then the primary is cut off.
    """
    result = run(
        Plan(
            seed,
            fair(),
            (
                Fault(AT_S, "kill postgres", "ams"),
                Fault(AT_S + 8.0, "kill postgres", "fra"),
                Fault(AT_S + 15.0, "slow link", "fra", 20.0, amount=0.4),
                Fault(AT_S + 15.0, "narrow link", "fra", 20.0, amount=2.0),
                Fault(AT_S + 16.7, "write much", "ams", amount=2.0),
                Fault(AT_S + 17.0, "kill postgres", "ams"),
                Fault(AT_S + 18.8, "cut", "ams", 12.0),
            ),
            55.0,
        )
    )
    assert result.violations == [], story(result)
