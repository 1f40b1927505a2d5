"""B3: a timeline number is used once, and a promotion that drops commits skips one."""

from collections.abc import Iterator

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import FORCED, Violation, is_upgrade
from simulator.history import History, StateChanged, TimelineBegan


def a_timeline_is_used_once(history: History, policy: Policy) -> Iterator[Violation]:
    """B3.  Nothing is promised for a number that was used before etcd lost its newest state."""
    used: dict[int, str] = {}
    forced: set[str] = set()
    for fact in history.facts:
        if isinstance(fact, StateChanged):
            if fact.new is None or not fact.compared or is_upgrade(fact):
                used.clear()
            elif fact.old is not None and fact.old.term < fact.new.term:
                forced -= {fact.new.leader}
                forced |= {fact.new.leader} if FORCED in fact.new.reason else set()
        elif isinstance(fact, TimelineBegan):
            if fact.timeline in used:
                what = f"{used[fact.timeline]} began timeline {fact.timeline}, and now {fact.node}"
                yield Violation(fact.at_s, "B3", what)
            if fact.node in forced and fact.timeline == fact.parent + 1:
                what = f"{fact.node} was forced, and skipped no number before {fact.timeline}"
                yield Violation(fact.at_s, "B3", what)
            # A second promotion in the term continues the first one's history.
            forced.discard(fact.node)
            used[fact.timeline] = fact.node
