"""One reply to an agent is lost.  That may delay the cluster, but must break no invariant."""

import pytest

from simulator.fault import Fault
from tests.simulation.stories import AT_S, fenced, gap_s, leaders, play


def lost(node: str, act: str, later_s: float = 0.0) -> Fault:
    return Fault(AT_S - 0.1, "lose answer", node, other=act, amount=later_s)


@pytest.mark.slow
def test_a_primary_renews_while_its_postgres_does_not_answer_an_act() -> None:
    """If the loop waited for that reply, the permission would end first."""
    result = play(lost("ams", "admit"), Fault(AT_S, "ask", "ams", other="restart"))
    assert leaders(result) == ["ams"]
    assert fenced(result) == []


@pytest.mark.slow_but_first
@pytest.mark.parametrize("later_s", [0.0, 3.0, -1.0])
@pytest.mark.parametrize("act", ["detach", "role", "lift", "promote"])
def test_a_failover_outlives_a_lost_answer(act: str, later_s: float) -> None:
    """The action may have run, may run late, or may never run."""
    result = play(lost("fra", act, later_s), Fault(AT_S, "power", "ams", 12.0))
    assert leaders(result) == ["ams", "fra"]
    assert gap_s(result, AT_S) < 7.0


@pytest.mark.slow
@pytest.mark.parametrize("act", ["stop", "start", "kill", "void"])
def test_a_restart_outlives_a_lost_answer_of_the_fence(act: str) -> None:
    result = play(lost("ams", act), Fault(AT_S, "ask", "ams", other="restart"))
    assert gap_s(result, AT_S) < 3.0


@pytest.mark.slow
def test_no_standby_is_added_before_the_fence_has_a_deadline() -> None:
    """The fence does not get its deadline, and the primary is cut off as it adds the standby.

    Without a deadline it would run on beside the next primary (S2, I8).
    """
    result = play(
        Fault(0.5, "lose answer", "ams", 14.0, other="extend", amount=-1.0),
        Fault(0.5, "hold swap", "ams", 14.0, other="sync", amount=1.0),
        fast=False,
    )
    assert leaders(result) == ["ams", "fra"]
    assert [each.why for each in fenced(result)] == ["deadline"]


def test_nobody_is_promoted_under_a_fence_that_does_not_know_of_it() -> None:
    """The fence would not stop the new primary if that node were cut off later (S4, I8)."""
    again_s = AT_S + 40.0
    result = play(
        lost("fra", "role", -1.0),
        Fault(AT_S, "power", "ams", 5.0),
        Fault(again_s, "cut", "fra", 15.0),
        lasts_s=again_s + 20.0,
        fast=False,
    )
    assert leaders(result) == ["ams", "fra", "ams"]
    assert [each.node for each in fenced(result)] == ["fra"]


@pytest.mark.slow_but_first
@pytest.mark.parametrize("later_s", [0.005, 0.01, 0.015])
def test_a_new_agent_that_lost_to_the_one_before_does_not_believe_that_it_is_alone(
    later_s: float,
) -> None:
    """The new agent reads mode solo, and then the previous agent's swap adds the standby.

    The new agent learns that its own renewal came too late, and is cut off before it can read why.
    If it stopped waiting for the standby now, it would lose commits (S1, I2).
    """
    result = play(
        Fault(AT_S, "cut", "fra", 2.5, other="ams"),
        Fault(AT_S + 1.0, "overtaken swap", "ams", 12.0, other="sync", amount=later_s),
        fast=False,
    )
    assert leaders(result) == ["ams", "fra"]
    assert [each.why for each in fenced(result)] == ["deadline"]
