"""Checks that a requested switchover happens if nothing else is wrong (S7)."""

from collections.abc import Iterator

from chaos.checkers.violation import Violation
from chaos.history import History
from chaos.schedule import PEOPLE


def check(history: History) -> Iterator[Violation]:
    """A switchover may be refused only during another fault."""
    for round_ in history.rounds:
        if round_.failure or [fault.nemesis for fault in round_.faults] != [PEOPLE]:
            continue
        (asked,) = round_.faults
        states = [each for each in history.states if round_.began_s <= each.at_s <= round_.whole_s]
        if all(state.leader == asked.node for state in states):
            what = f"round {round_.number}: {asked.node} leads as before; {asked.note}"
            yield Violation("no switchover", what)
