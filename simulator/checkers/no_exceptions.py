"""Checks that our own code raises no unexpected exception."""

from collections.abc import Iterator

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import Broke, History


def nothing_of_ours_breaks(history: History, policy: Policy) -> Iterator[Violation]:
    """An assertion, or an error that nobody foresaw."""
    for fact in history.of(Broke):
        yield Violation(fact.at_s, "bug", f"{fact.node}: {fact.what}")
