"""Checks that the last backup restores what the clients were told, just as the database has it."""

from collections.abc import Iterator
from dataclasses import replace

from chaos.checkers import lists, money, rows
from chaos.checkers.violation import Violation
from chaos.history import History


def check(history: History) -> Iterator[Violation]:
    """The restored database must pass the same checks as the live one."""
    if history.restored is None:
        return
    if history.restored.content is None:
        yield Violation("no restore", history.restored.failure)
    brought = replace(history, final=history.restored.content)
    for look in (rows.check, lists.check, money.check):
        known = {*look(history)}
        for found in look(brought):
            if found not in known:
                yield Violation(f"restored: {found.promise}", found.story)
