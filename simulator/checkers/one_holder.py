"""I1: at most one node ever holds a given term."""

from collections.abc import Iterator

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation, changes_of_leader, is_upgrade
from simulator.checkers.forced_failover import Overruled
from simulator.history import BecamePrimary, History


def one_holder_per_term(history: History, policy: Policy) -> Iterator[Violation]:
    """I1, and that only the leader's Postgres becomes a primary."""
    holders: dict[int, str] = {}
    for fact, new in changes_of_leader(history):
        holder = holders.setdefault(new.term, new.leader)
        if holder != new.leader:
            what = f"term {new.term} belongs to {holder} and to {new.leader}"
            yield Violation(fact.at_s, "I1", what)
    yield from _only_the_leader(history)


def _only_the_leader(history: History) -> Iterator[Violation]:
    """Nobody else becomes a primary, but who was overruled by a person and has not heard of it.

    Nor are two histories of one name written: nobody would know who has to be rewound.
    """
    writers: dict[int, str] = {}
    overruled = Overruled()
    for fact in history.facts:
        if is_upgrade(fact):
            writers.clear()
        if isinstance(fact, BecamePrimary):
            leader = None if fact.state is None else fact.state.leader
            if leader != fact.node and not overruled.excuses(fact.node, fact.at_s):
                what = f"{fact.node} became a primary while {leader} leads"
                yield Violation(fact.at_s, "I1", what)
            writer = writers.setdefault(fact.timeline, fact.node)
            if writer != fact.node and not overruled.passed_over & {writer, fact.node}:
                what = f"timeline {fact.timeline} was written by {writer}, and now by {fact.node}"
                yield Violation(fact.at_s, "I1", what)
        overruled.heard(fact)
