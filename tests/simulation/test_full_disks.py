"""The primary's disk is full, and the standby's disk may have free space."""

import pytest

from simulator.fault import Fault
from tests.simulation.stories import AT_S, gap_s, leaders, play, states


def test_a_primary_without_room_hands_over_to_a_standby_with_some() -> None:
    """PostgreSQL keeps running and refuses every write, so without a handover the outage lasts."""
    result = play(Fault(AT_S, "cramp disk", "ams", 30.0), lasts_s=60.0)
    assert leaders(result) == ["ams", "fra"]
    reasons = [state.reason for _, state in states(result) if state.leader == "fra"]
    assert "ams, whose disk is full" in reasons[0]
    assert gap_s(result, AT_S) < 3.0


@pytest.mark.slow
def test_a_primary_without_room_stays_where_the_standby_has_none_either() -> None:
    both = [Fault(AT_S, "cramp disk", name, 8.0) for name in ("fra", "ams")]
    assert leaders(play(*both)) == ["ams"]


@pytest.mark.slow
def test_what_fills_one_disk_after_the_other_does_not_move_the_lead_back_and_forth() -> None:
    one, other = Fault(AT_S, "cramp disk", "ams", 5.0), Fault(AT_S + 15.0, "cramp disk", "fra", 9.0)
    assert leaders(play(one, other, lasts_s=60.0)) == ["ams", "fra"]
