"""S10: a hung primary is killed, and then replaced or restarted in place."""

from dataclasses import replace

import pytest

from simulator.conditions import fair
from simulator.fault import Fault
from simulator.history import BecamePrimary
from tests.simulation.stories import AT_S, began_s, gap_s, leaders, play


@pytest.mark.slow
def test_a_postmaster_that_hangs_after_two_crashes_is_restarted_in_place() -> None:
    hangs_s = AT_S + 30.0
    result = play(
        Fault(AT_S, "kill postgres", "leader"),
        Fault(AT_S + 12.0, "kill postgres", "leader"),
        Fault(hangs_s, "hang postmaster", "leader", 40.0),
        lasts_s=hangs_s + 20.0,
    )
    assert leaders(result) == ["ams", "fra", "ams"]
    (again,) = [each for each in result.history.of(BecamePrimary) if each.at_s > hangs_s]
    assert again.node == "ams"
    assert again.at_s - hangs_s < 8.0


@pytest.mark.slow_but_first
@pytest.mark.parametrize("after_s", [0.2, 2.6])
def test_a_primary_that_hangs_and_has_lost_its_standby_is_restarted_in_place(
    after_s: float,
) -> None:
    """Commits keep waiting for the lost standby: a hung postmaster can't reload its settings."""
    result = play(
        Fault(AT_S, "hang postmaster", "leader", 90.0),
        Fault(AT_S + after_s, "kill postgres", "standby"),
        lasts_s=AT_S + 40.0,
    )
    assert leaders(result) == ["ams"]
    assert 15.0 < gap_s(result, AT_S) < 25.0


@pytest.mark.slow
def test_a_new_agent_finds_that_the_primary_hangs() -> None:
    """The agent has no open session, so it can't tell a hung postmaster from a starting one."""
    result = play(
        Fault(AT_S, "hang postmaster", "leader", 90.0),
        Fault(AT_S + 0.2, "kill postgres", "standby"),
        Fault(AT_S + 6.0, "kill agent", "leader", 0.1),
        lasts_s=AT_S + 100.0,
    )
    assert leaders(result) == ["ams"]
    assert 60.0 < gap_s(result, AT_S) < 75.0


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_a_postmaster_that_its_disk_keeps_from_dying_is_replaced_all_the_same(seed: int) -> None:
    """A process blocked in a write, to its log for example, dies only when the disk responds."""
    weather = replace(fair(), held=1.0)
    stall = Fault(AT_S + seed, "stall disk", "ams", 30.0)
    result = play(stall, lasts_s=70.0, weather=weather)
    assert leaders(result) == ["ams", "fra"]
    assert began_s(result, 2) - stall.at_s < 8.0


@pytest.mark.slow
def test_a_recovery_that_takes_long_is_not_cut_short_for_nothing() -> None:
    """This holds after several crashes too.

    An aborted recovery is handed over to a node that can serve at once, and doesn't start over.
    """
    result = play(
        Fault(AT_S, "kill postgres", "leader"),
        Fault(AT_S + 25.0, "kill postgres", "leader"),
        Fault(AT_S + 50.0, "kill postgres", "leader"),
        lasts_s=AT_S + 90.0,
        weather=replace(fair(), recovery_s=15.0),
    )
    assert leaders(result) == ["ams", "fra", "ams", "fra"]
    assert 10.0 < gap_s(result, AT_S + 50.0) < 11.0


@pytest.mark.slow
def test_whose_disk_stalls_does_not_record_that_it_is_alone() -> None:
    """The standby is cut off only from the primary and could serve, so it must stay promotable."""
    result = play(
        Fault(AT_S, "stall disk", "ams", 40.0),
        Fault(AT_S + 0.3, "cut", "ams", 40.0, other="fra"),
        lasts_s=80.0,
    )
    assert leaders(result) == ["ams", "fra"]
    assert began_s(result, 2) - AT_S < 10.0
