"""S10: a node that refuses logins is replaced and copied again, but only if the fault is its own."""

import pytest

from simulator.fault import Fault
from simulator.history import Discarded
from tests.simulation.stories import AT_S, gap_s, leaders, play

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(("node", "expected"), [("ams", ["ams", "fra"]), ("fra", ["ams"])])
def test_a_damaged_node_gets_a_new_copy(node: str, expected: list[str]) -> None:
    result = play(Fault(AT_S, "refuse logins", node, other="XX000"), lasts_s=AT_S + 45)
    assert leaders(result) == expected
    assert gap_s(result, AT_S) < 9.0
    assert [each.node for each in result.history.of(Discarded) if each.how == "clone"] == [node]


@pytest.mark.parametrize(("nodes", "sqlstate"), [(["ams"], "53300"), (["ams", "fra"], "XX000")])
def test_a_cause_that_the_standby_would_have_too_changes_nothing(nodes: list[str], sqlstate: str) -> None:
    result = play(*(Fault(AT_S, "refuse logins", node, 28.0, sqlstate) for node in nodes))
    assert leaders(result) == ["ams"]
    assert not list(result.history.of(Discarded))
