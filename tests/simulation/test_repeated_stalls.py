"""S3.1: after a host stood still, the nodes wait longer before they call the leader's host lost."""

import pytest

from flightmode.decide import detect_leader_host_loss
from flightmode.model.cluster.old_sentences import WAITED_LONGER
from simulator.fault import Fault
from tests.simulation.stories import AT_S, began_s, leaders, play, states

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("kind", ["freeze", pytest.param("suspend", marks=pytest.mark.slow)])
def test_only_the_first_stall_causes_a_failover_and_a_power_loss_then_takes_longer(kind: str) -> None:
    stalls = (Fault(AT_S + 15 * turn, kind, "leader", each_s) for turn, each_s in enumerate((2.0, 2.0, 3.0, 3.0)))
    lost_s = AT_S + 65
    result = play(*stalls, Fault(lost_s, "power", "leader", 8.0), lasts_s=lost_s + 10)
    assert leaders(result) == ["ams", "fra", "ams"]
    assert began_s(result, 2) - AT_S < 2.0
    assert 3.2 < began_s(result, 3) - lost_s < 3.8
    assert f"{WAITED_LONGER}fra stood still for 3." in states(result)[-1][1].reason


def test_the_reason_names_a_stall_of_the_node_that_claims() -> None:
    result = play(Fault(AT_S, "freeze", "fra", 2.0), Fault(AT_S + 15, "power", "ams", 8.0))
    assert f"{WAITED_LONGER}fra stood still for 2." in states(result)[-1][1].reason


def test_after_a_quiet_while_a_failover_is_fast_again(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(detect_leader_host_loss, "_STALL_COUNTS_FOR_S", 20.0)
    result = play(Fault(AT_S, "freeze", "ams", 2.0), Fault(AT_S + 25, "power", "fra", 8.0), lasts_s=55.0)
    assert began_s(result, 3) - AT_S - 25 < 2.0
    assert WAITED_LONGER not in states(result)[-1][1].reason


@pytest.mark.parametrize(
    ("kind", "node", "lasts_s"),
    [
        ("cut", "fra", 2.0),
        ("power", "fra", 2.0),
        ("hang agent", "fra", 2.0),
        ("freeze", "wit", 2.0),
        ("freeze", "fra", 8.0),
    ],
)
def test_other_silences_delay_no_failover(kind: str, node: str, lasts_s: float) -> None:
    result = play(Fault(AT_S, kind, node, lasts_s), Fault(AT_S + 25, "power", "ams", 8.0), lasts_s=55.0)
    assert 0 < began_s(result, 2) - AT_S - 25 < 2.0
