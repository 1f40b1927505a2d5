"""No copy of a logical slot has its real name while it could skip changes."""

from dataclasses import replace

import pytest

from flightmode.model.postgres.logical_slot_copy_rules import (
    has_all_unconfirmed_changes,
    may_keep_real_name,
    may_stay_pending,
    pending_slot_name,
)
from flightmode.model.postgres.logical_slots import LogicalSlot
from flightmode.model.wal.lsn import Lsn
from tests.unit.model.slot_copies_setup import SOURCE

AHEAD = replace(SOURCE, confirmed=Lsn(101))


@pytest.mark.parametrize(("confirmed", "safe"), [(99, True), (100, True), (101, False)])
def test_only_a_copy_at_or_behind_the_consumer_has_the_name(confirmed: int, safe: bool) -> None:
    copy = replace(SOURCE, confirmed=Lsn(confirmed))
    assert has_all_unconfirmed_changes(copy, SOURCE) is safe
    assert may_keep_real_name(copy, SOURCE, proven=False) is safe
    assert may_stay_pending(copy, SOURCE)


def test_the_slot_of_the_last_leader_stays_although_the_new_leaders_is_behind_it() -> None:
    assert may_keep_real_name(AHEAD, SOURCE, proven=True)


@pytest.mark.parametrize(
    "copy",
    [replace(SOURCE, lost=True), replace(SOURCE, plugin="wal2json"), replace(SOURCE, database="b")],
)
def test_a_copy_that_is_lost_or_of_another_slot_is_dropped(copy: LogicalSlot) -> None:
    assert not has_all_unconfirmed_changes(copy, SOURCE)
    assert not may_keep_real_name(copy, SOURCE, proven=True)
    assert not may_stay_pending(copy, SOURCE)


def test_a_copy_goes_with_its_source() -> None:
    assert not may_keep_real_name(SOURCE, None, proven=True)
    assert not may_stay_pending(AHEAD, None)
    assert not may_stay_pending(AHEAD, replace(SOURCE, lost=True))


def test_the_longest_names_get_pending_names_that_fit_and_differ() -> None:
    one, other = pending_slot_name("a" * 63), pending_slot_name("a" * 62 + "b")
    assert one != other
    assert len(one) <= 63
