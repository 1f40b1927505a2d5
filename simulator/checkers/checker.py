"""The type of a checker, and of the violations that it reports."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.policy import Policy
from flightmode.model.postgres.major_upgrade import IN_BETWEEN, SWAPPED
from simulator.history import History, StateChanged

FORCED = "accepted a loss of data"
"""In the reason of a term that a person forced."""


@dataclass(frozen=True, slots=True)
class Violation:
    """A promise was broken."""

    at_s: float
    invariant: str
    what: str


Checker = Callable[[History, Policy], Iterator[Violation]]


def changes_of_leader(history: History) -> Iterator[tuple[StateChanged, ClusterState]]:
    for fact in history.of(StateChanged):
        old, new = fact.old, fact.new
        if new is not None and (old is None or (old.leader, old.term) != (new.leader, new.term)):
            yield fact, new


def is_upgrade(fact: object) -> bool:
    """Whether this is the leader's swap to a new major.  Its timelines begin again at 1."""
    if not isinstance(fact, StateChanged) or fact.old is None or fact.new is None:
        return False
    before, after = fact.old.upgrade, fact.new.upgrade
    if before is None or after is None or not fact.node == fact.old.leader == fact.new.leader:
        return False
    return before.phase in IN_BETWEEN and after.phase in SWAPPED
