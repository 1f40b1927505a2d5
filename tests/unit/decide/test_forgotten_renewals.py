"""A leader that has forgotten some of its own renewals kills PostgreSQL, and starts as after a boot."""

from dataclasses import replace

import pytest

from flightmode.decide.next_decision import decide
from flightmode.model.cluster.view import View
from tests.unit.decide.views import AMS, CRASHED, IDLE, PRIMARY, SOLO, member, memory, seen, store, verbs, view


def after_renewals(count: int, machine: str | None = None) -> View:
    """Return a serving leader's view, in which etcd has `count` renewals more than at its last iteration."""
    record = member(AMS, PRIMARY, machine=machine or view().machine)
    known = memory(renewal_seen=SOLO.renewal - count)
    return view(store=store(SOLO, members=(seen(record),)), memory=known)


@pytest.mark.parametrize(("count", "is_killed"), [(-5, False), (0, False), (1, False), (2, True)])
def test_only_more_than_one_renewal_between_two_iterations_kills_the_primary(count: int, is_killed: bool) -> None:
    assert ("KillRemnants" in verbs(decide(after_renewals(count)))) == is_killed


def test_the_renewals_of_a_machine_with_the_same_name_prove_nothing() -> None:
    assert not decide(after_renewals(2, "another machine")).memory.has_forgotten_renewals


def test_the_next_start_asks_the_other_copies_first() -> None:
    running = after_renewals(2)
    stopped = replace(running, server=CRASHED, fence=IDLE, memory=decide(running).memory)
    assert verbs(decide(stopped)) == ["ListCopies"]
