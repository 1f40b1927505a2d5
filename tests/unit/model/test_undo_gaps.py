"""When an undo is done only in part."""

from dataclasses import replace

import pytest

from flightmode.model.backups.undo_row_states import TableRepair, UserTrigger, describe_undo_caveats

KEEP = UserTrigger("keep", is_after=True, is_new=False)
ITEMS = TableRepair("items", ("id",), deleted=2, triggers=(KEEP,))
TOTALS = TableRepair("totals", ("id",), updated=1)


@pytest.mark.parametrize(
    "totals",
    [
        replace(TOTALS, left_alone=1),
        replace(TOTALS, overwritten=1),
        replace(TOTALS, found_back=1),
        replace(TOTALS, recomputed=1),
        replace(TOTALS, written_again=1),
        replace(TOTALS, key=(), found_back=1),
        replace(TOTALS, triggers=(replace(KEEP, is_new=True),)),
    ],
)
def test_a_table_that_may_stay_wrong_is_named(totals: TableRepair) -> None:
    (gap,) = describe_undo_caveats([ITEMS, totals])
    assert gap.startswith("totals: ")


def test_an_exact_undo_has_no_gap() -> None:
    assert describe_undo_caveats([ITEMS, TOTALS]) == []
    assert describe_undo_caveats([replace(TOTALS, key=(), already_back=1)]) == [], "an earlier undo did it"


def test_later_writes_matter_only_where_a_trigger_may_have_made_them() -> None:
    later = replace(TOTALS, overwritten=1, found_back=1)
    assert describe_undo_caveats([replace(ITEMS, triggers=()), later]) == []
    assert describe_undo_caveats([replace(later, triggers=(replace(KEEP, is_after=False),))]) == []
    assert describe_undo_caveats([replace(later, triggers=(KEEP,))]) != []
