"""The setup that `test_changes.py` shares with other tests."""

from flightmode.parts.undo.operations.find_wal_transactions import ChangesResult


def lines(answer: ChangesResult) -> list[list[str]]:
    return [
        [
            f"{each.loss} {each.name}" if each.loss else f"{each.name} +{each.inserted} ~{each.updated} -{each.deleted}"
            for each in transaction.changes
        ]
        for transaction in answer.transactions
    ]
