"""S14: the cluster drops no acknowledged commit that a reachable copy holds."""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import Acknowledged, BecamePrimary, CopiesHeld, History, StateChanged


def no_reachable_commit_is_dropped(history: History, policy: Policy) -> Iterator[Violation]:
    """S14: a new primary has each acknowledged row that it could get at its start, or at its last look.

    A row that an earlier primary went on without no longer counts.
    """
    leader, told = "", set[int]()
    held: dict[str, CopiesHeld] = {}
    for fact in history.facts:
        match fact:
            case StateChanged(new=ClusterState() as new):
                leader = new.leader
            case Acknowledged() if fact.node == leader:
                told.add(fact.row)
            case CopiesHeld():
                held[fact.node] = fact
            case BecamePrimary() if fact.node == leader:
                for copy, rows in held[leader].rows if leader in held else ():
                    if lost := (rows & told) - fact.holds:
                        what = f"{leader} leads without {len(lost)} acknowledged rows that {copy} has"
                        yield Violation(fact.at_s, "S14", what)
                told &= fact.holds
            case _:
                pass
