"""Checks unique rows: each acknowledged row is there once, and no other row is (I2)."""

from collections.abc import Iterator

from chaos.checkers.violation import Violation
from chaos.history import History, Txn, What
from flightmode.demo.load.lost_commit_check import CommitAttempt, LedgerRow, check_ledger


def check(history: History) -> Iterator[Violation]:
    """Find rows that are lost or duplicated, and rows that were rejected or never written."""
    if history.final is None:
        return
    by_row = {_row(txn): txn for txn in history.txns if txn.what is What.ROW}
    attempts = (CommitAttempt(row, txn.outcome, txn.began_s, txn.ended_s, txn.node) for row, txn in by_row.items())
    verdict = check_ledger(attempts, (LedgerRow(*each) for each in history.final.rows))
    found = {
        "lost": verdict.lost,
        "duplicate": verdict.duplicates,
        "phantom": verdict.phantoms,
        "rejected, and there": verdict.resurrected,
    }
    for promise, broken in found.items():
        for row in broken:
            txn = by_row.get(row)
            yield Violation(promise, txn.told() if txn else f"row {row.client}/{row.sequence}")


def _row(txn: Txn) -> LedgerRow:
    assert txn.sequence is not None
    return LedgerRow(txn.client, txn.sequence)
