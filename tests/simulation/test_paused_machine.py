"""S1: a virtual machine that is paused misses the time in which the others count its silence."""

from itertools import pairwise

import pytest

from simulator.fault import Fault
from simulator.history import Extended, PermissionEnded, Stood
from tests.simulation.stories import AT_S, leaders, play

# The others may take over from who is silent for less than its permission lasts; not here.
PATIENT = {"fast": False}


def deadlines(fault: Fault) -> list[Extended]:
    """What the fence of ams was told, from then on."""
    told = play(fault, **PATIENT).history.of(Extended)
    return [each for each in told if each.node == "ams" and each.at_s >= fault.at_s]


@pytest.mark.parametrize("kind", ["suspend", "jump"])
def test_a_moment_is_no_reason_to_stop_a_primary(kind: str) -> None:
    """Machines stand still that long for a migration or a snapshot.

    A late correction of the clock looks the same.
    """
    result = play(Fault(AT_S, kind, "ams", 2.0, amount=2.0), **PATIENT)
    assert not [each for each in result.history.of(PermissionEnded) if each.primary]
    assert leaders(result) == ["ams"]


@pytest.mark.parametrize("later_s", [0.4, 0.5, 0.6, 0.7])
def test_a_new_permission_is_asked_for_at_once(later_s: float) -> None:
    """Whatever is left of the old one, the next renewal may be due too late for it."""
    result = play(Fault(AT_S + later_s, "suspend", "ams", 3.5), **PATIENT)
    assert not [each for each in result.history.of(PermissionEnded) if each.primary]


def test_a_permission_ends_as_if_the_machine_had_not_stood_still() -> None:
    result = play(Fault(AT_S, "suspend", "ams", 4.6), **PATIENT)
    (stood,) = result.history.of(Stood)
    ended = [each for each in result.history.of(PermissionEnded) if each.primary]
    assert [(each.at_s, each.why) for each in ended] == [(stood.at_s, "clock jump")]


def test_a_deadline_that_was_on_its_way_meanwhile_is_not_taken() -> None:
    """The agent has looked at its clocks, and the fence has not heard of it yet."""
    heard = deadlines(Fault(AT_S, "suspend as told", "ams", 3.0))
    woke, renewed = next(
        (one, other) for one, other in pairwise(heard) if other.at_s - one.at_s < 0.5
    )
    assert woke.deadline_s - woke.now_s < 2.0, "what it goes by as it wakes"
    assert renewed.deadline_s - renewed.now_s > 4.4
    assert renewed.at_s > woke.at_s + 0.001, "that is of a renewal that was sent since"
