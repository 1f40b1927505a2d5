"""I6: a leader in mode solo is not fenced."""

from collections.abc import Iterator

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.checkers.solo_since import Solitude
from simulator.history import History, PermissionEnded

# How long after it has learned that, its agent has told the fence.
_TOLD_S = 1.0


def who_is_alone_is_not_fenced(history: History, policy: Policy) -> Iterator[Violation]:
    """I6: neither a deadline nor its agent ends a leader that knows that it is alone."""
    alone = Solitude()
    for fact in history.facts:
        alone.heard(fact)
        match fact:
            case PermissionEnded(why="deadline" | "void", primary=True, agent_well=True):
                since_s = alone.since_s(fact.node)
                leads = fact.state is not None and fact.state.leader == fact.node
                if leads and since_s is not None and _longest_chance_s(fact, since_s) > _TOLD_S:
                    what = f"{fact.node} was fenced ({fact.why}), alone since {since_s:.1f}"
                    yield Violation(fact.at_s, "I6", what)
            case _:
                pass


def _longest_chance_s(fact: PermissionEnded, since_s: float) -> float:
    """The longest time in which the agent could tell the fence.  One that takes no call keeps its deadline (I8)."""
    longest_s = 0.0
    if fact.why == "deadline" and not fact.fence_well:
        for begin_s, end_s in fact.missed_calls:
            longest_s, since_s = max(longest_s, begin_s - since_s), max(since_s, end_s)
    return max(longest_s, fact.at_s - since_s)
