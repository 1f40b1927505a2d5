"""S1: a suspended virtual machine's clock stops, while the other nodes keep timing its silence."""

from itertools import pairwise

import pytest

from simulator.fault import Fault
from simulator.history import Extended, PermissionEnded, Stood
from tests.simulation.stories import AT_S, leaders, play

# Turns off the fast path, which may replace a silent leader before its permission ends.
PATIENT = {"fast": False}


def deadlines(fault: Fault) -> list[Extended]:
    """Run the fault, and return the deadlines that the fence of ams got from then on."""
    told = play(fault, **PATIENT).history.of(Extended)
    return [each for each in told if each.node == "ams" and each.at_s >= fault.at_s]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["suspend", "jump"])
def test_a_moment_is_no_reason_to_stop_a_primary(kind: str) -> None:
    """A live migration or a snapshot suspends a machine for about two seconds.

    A late correction of the clock looks the same.
    """
    result = play(Fault(AT_S, kind, "ams", 2.0, amount=2.0), **PATIENT)
    assert not [each for each in result.history.of(PermissionEnded) if each.primary]
    assert leaders(result) == ["ams"]


@pytest.mark.slow
@pytest.mark.parametrize("later_s", [0.4, 0.5, 0.6, 0.7])
def test_a_new_permission_is_asked_for_at_once(later_s: float) -> None:
    """The rest of the old permission may end before the next regular renewal is due."""
    result = play(Fault(AT_S + later_s, "suspend", "ams", 3.5), **PATIENT)
    assert not [each for each in result.history.of(PermissionEnded) if each.primary]


def test_a_permission_ends_as_if_the_machine_had_not_stood_still() -> None:
    result = play(Fault(AT_S, "suspend", "ams", 4.6), **PATIENT)
    (stood,) = result.history.of(Stood)
    ended = [each for each in result.history.of(PermissionEnded) if each.primary]
    assert [(each.at_s, each.why) for each in ended] == [(stood.at_s, "clock jump")]


@pytest.mark.slow
def test_a_deadline_that_was_on_its_way_meanwhile_is_not_taken() -> None:
    """The machine is suspended after the agent computes a deadline and before the fence gets it."""
    heard = deadlines(Fault(AT_S, "suspend as told", "ams", 3.0))
    woke, renewed = next((one, other) for one, other in pairwise(heard) if other.at_s - one.at_s < 0.5)
    assert woke.deadline_s - woke.now_s < 2.0, "what it goes by as it wakes"
    assert renewed.deadline_s - renewed.now_s > 4.4
    assert renewed.at_s > woke.at_s + 0.001, "that is of a renewal that was sent since"
