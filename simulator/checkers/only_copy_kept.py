"""I10: the only copy is never thrown away."""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import Acknowledged, Discarded, Forgot, History, Standing


def no_copy_is_thrown_away(history: History, policy: Policy) -> Iterator[Violation]:
    """I10: acknowledged rows that a rewind or a copy takes away are in what takes their place.

    Also after a forced failover: a person accepts that they are missing, not that they are deleted.
    """
    told: set[int] = set()
    for fact in history.facts:
        match fact:
            case Acknowledged():
                told.add(fact.row)
            case Forgot():
                told -= fact.unnoticed
            case Discarded():
                lost = (fact.lost & told) - fact.source
                if lost:
                    what = f"{fact.how} on {fact.node} threw away {len(lost)} acknowledged rows"
                    yield Violation(fact.at_s, "I10", what)
            case Standing(state=ClusterState() as state) if fact.node in state.sync:
                led = (each.holds for each in history.of(Standing) if each.node == state.leader)
                if buried := (fact.holds & told) - next(led, fact.holds):
                    what = f"{fact.node} streams another history on top of {len(buried)} acknowledged rows"
                    yield Violation(fact.at_s, "I10", what)
            case _:
                pass
