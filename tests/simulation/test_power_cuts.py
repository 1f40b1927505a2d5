"""Power cuts without a faulty disk leave no old data directory behind, and skip no timeline number (S15)."""

from itertools import permutations

import pytest

from simulator.conditions import fair
from simulator.fault import Fault
from simulator.history import CopyBegan
from simulator.run import Plan, run
from simulator.world import NODES
from tests.simulation.stories import states, story

ORDERS = list(permutations(NODES))


@pytest.mark.slow
@pytest.mark.parametrize("is_storage_away", [False, True])
@pytest.mark.parametrize("last_to_boot", NODES)
@pytest.mark.parametrize("order", ORDERS, ids="-".join)
def test_machines_that_lose_power_in_turn_need_no_new_copy(
    order: tuple[str, ...], last_to_boot: str, is_storage_away: bool
) -> None:
    faults = [Fault(10, "cut storage", lasts_s=40)] if is_storage_away else []
    for turn, node in enumerate(order):
        faults.append(Fault(10 + 0.3 * turn, "power", node, 25 if node == last_to_boot else 3))
    result = run(Plan(7, fair(), tuple(faults), 45, witness=True, backups=True))
    assert result.violations == [], story(result)
    assert [copy.how for copy in result.history.of(CopyBegan) if copy.at_s > 10] in ([], ["rewind"]), story(result)
    assert not any(state.passed_over or state.skips for _, state in states(result)), story(result)
