"""The ledger finds each planted fault, and none in a correct database.  It also measures gaps."""

from collections.abc import Iterable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flightmode.demo.load.lost_commit_check import (
    CommitAttempt,
    CommitOutcome,
    LedgerRow,
    WriteGap,
    check_ledger,
    longest_write_gap,
)

OK, NO, MAYBE = CommitOutcome.ACKNOWLEDGED, CommitOutcome.REJECTED, CommitOutcome.UNKNOWN


def attempt(client: int, sequence: int, outcome: CommitOutcome = OK, at_s: float = 0.0) -> CommitAttempt:
    return CommitAttempt(LedgerRow(client, sequence), outcome, at_s, at_s, "ams")


HISTORY = [
    attempt(1, 1),
    attempt(1, 2),
    attempt(1, 3, MAYBE),
    attempt(2, 1, NO),
    attempt(2, 2),
    attempt(2, 3, MAYBE),
]
ROWS = [LedgerRow(1, 1), LedgerRow(1, 2), LedgerRow(1, 3), LedgerRow(2, 2)]


def test_a_database_with_every_acknowledged_row_is_sound() -> None:
    verdict = check_ledger(HISTORY, ROWS)
    assert verdict.is_consistent
    assert (verdict.attempted, verdict.acknowledged, verdict.rejected) == (6, 3, 1)
    assert (verdict.unknown_present, verdict.unknown_absent, verdict.unknown_commit_count) == (
        1,
        1,
        2,
    )


def test_a_lost_row_is_found() -> None:
    verdict = check_ledger(HISTORY, [row for row in ROWS if row != LedgerRow(1, 2)])
    assert verdict.lost == (LedgerRow(1, 2),)
    assert not verdict.is_consistent


def test_a_row_that_is_there_twice_is_found() -> None:
    verdict = check_ledger(HISTORY, [*ROWS, LedgerRow(2, 2)])
    assert verdict.duplicates == (LedgerRow(2, 2),)
    assert not verdict.is_consistent


def test_a_row_that_nobody_wrote_is_found() -> None:
    verdict = check_ledger(HISTORY, [*ROWS, LedgerRow(9, 9)])
    assert verdict.phantoms == (LedgerRow(9, 9),)
    assert not verdict.is_consistent


def test_a_row_of_a_transaction_that_failed_is_found() -> None:
    verdict = check_ledger(HISTORY, [*ROWS, LedgerRow(2, 1)])
    assert verdict.resurrected == (LedgerRow(2, 1),)
    assert not verdict.is_consistent


def test_money_that_was_made_is_found() -> None:
    assert not check_ledger(HISTORY, ROWS, imbalance=1).is_consistent
    assert not check_ledger(HISTORY, ROWS, imbalance=-1).is_consistent


def test_a_missing_row_of_unknown_outcome_is_not_lost() -> None:
    assert check_ledger([attempt(1, 1, MAYBE)], []).is_consistent


@given(st.sets(st.integers(0, 40)), st.data())
def test_every_acknowledged_row_that_is_taken_away_is_reported(sequences: set[int], data: st.DataObject) -> None:
    history = [attempt(1, one) for one in sequences]
    taken = data.draw(st.sets(st.sampled_from(sorted(sequences)))) if sequences else set()
    verdict = check_ledger(history, [LedgerRow(1, one) for one in sequences - taken])
    assert {row.sequence for row in verdict.lost} == taken
    assert verdict.is_consistent == (not taken)


def acknowledged_at(moments: Iterable[float]) -> list[CommitAttempt]:
    return [attempt(1, at, at_s=moment) for at, moment in enumerate(moments)]


def test_the_gap_of_a_crash_goes_from_the_last_answer_before_it_to_the_first_after() -> None:
    history = acknowledged_at([1.0, 2.0, 5.5, 6.0])
    assert longest_write_gap(history, fault_s=2.1, until_s=6.1) == WriteGap(2.0, 5.5)


def test_the_gap_of_a_switchover_begins_when_the_answers_stop() -> None:
    history = acknowledged_at([1.0, 2.0, 2.2, 2.3, 2.9, 3.0])
    assert longest_write_gap(history, fault_s=2.1, until_s=3.1) == WriteGap(2.3, 2.9)


def test_a_long_silence_before_the_fault_is_not_its_fault() -> None:
    history = acknowledged_at([1.0, 8.0, 8.4, 8.5])
    assert longest_write_gap(history, fault_s=8.1, until_s=8.6) == WriteGap(8.0, 8.4)


def test_answers_of_unknown_outcome_do_not_end_a_gap() -> None:
    history = [*acknowledged_at([1.0, 4.0]), attempt(2, 1, MAYBE, at_s=2.0)]
    assert longest_write_gap(history, fault_s=1.0, until_s=4.0) == WriteGap(1.0, 4.0)


def test_writes_that_never_come_back_are_a_gap_to_the_end() -> None:
    assert longest_write_gap(acknowledged_at([1.0]), fault_s=1.5, until_s=9.0) == WriteGap(1.0, 9.0)
    assert longest_write_gap([], fault_s=1.5, until_s=9.0).length_s == pytest.approx(7.5)
