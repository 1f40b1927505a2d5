"""The one rule for what the copies of a cluster hold together."""

from flightmode.model.wal.longest_history import (
    SilentCopy,
    find_longest_history,
    find_only_on,
    find_unbroken_end,
    list_dropped,
)
from flightmode.model.wal.lsn import Lsn
from tests.unit.model.wal.longest_history_setup import FAILED_OVER, FIRST, FORCED, history, node, piece, store


def test_a_diverged_node_is_rebuilt_from_the_backups_and_the_witness() -> None:
    storage = store("first", FIRST, (10, 120), backup=(10, 20))
    copies = [node("ams", FIRST, 900), storage, store("wit", FAILED_OVER, (90, 300))]
    found = find_longest_history(copies)
    assert (found.base_copy, found.end, found.left_out) == ("first", 300, ())
    assert found.pieces == (piece("first", 10, 100), piece("wit", 100, 300))
    assert list_dropped(copies, FIRST, Lsn(900)) == (piece("wit", 100, 300),)


def test_both_storages_continue_a_node_and_a_silent_copy_is_named() -> None:
    first, silent = store("first", FIRST, (10, 60), (80, 200), backup=(10, 20)), SilentCopy("wit", "down")
    found = find_longest_history([node("fra", FIRST, 50), silent, first, store("second", FIRST, (10, 90))])
    assert (found.base_copy, found.end, found.unknown) == ("fra", 200, (silent,))


def test_wal_behind_a_hole_is_left_out_unless_a_backup_leads_to_it() -> None:
    fra = node("fra", FIRST, 50)
    found = find_longest_history([fra, store("first", FIRST, (80, 200), backup=(70, 90))])
    assert (found.base_copy, found.end, found.left_out) == ("fra", 50, (piece("first", 50, 200),))
    assert find_longest_history([fra, store("first", FIRST, (80, 200), backup=(80, 90))]).end == 200


def test_only_an_ordinary_failover_proves_that_a_tail_was_not_acknowledged() -> None:
    old = node("ams", FIRST, 150)
    assert find_only_on(old, [node("fra", FAILED_OVER, 120)]) is None
    assert find_only_on(old, [node("fra", history(4, (1, 100), (2, 110)), 500)]) is None
    assert find_only_on(old, [node("fra", FORCED, 500)]) == piece("ams", 100, 150)
    assert find_only_on(old, [node("fra", history(4, (1, 100), (2, 70)), 500)]) == piece("ams", 70, 100)
    assert find_only_on(old, [node("fra", FIRST, 140)]) == piece("ams", 140, 150)


def test_silence_and_wal_without_a_base_prove_nothing() -> None:
    others = (SilentCopy("fra", "down"), store("wit", FIRST, (10, 500)))
    assert find_only_on(node("ams", FIRST, 150), others) == piece("ams", 0, 150)


def test_two_timelines_with_one_number_share_only_their_past() -> None:
    assert find_only_on(node("ams", FAILED_OVER, 150), [node("fra", history(2, (1, 90)), 500)]) == piece("ams", 90, 150)


def test_stored_wal_counts_up_to_its_first_hole() -> None:
    assert find_unbroken_end([store("first", FIRST, (10, 60), (80, 200))], FIRST, Lsn(20)) == 60
    assert find_unbroken_end([store("first", FIRST, (10, 200))], FAILED_OVER, Lsn(20)) == 100
