"""S7, S5: a primary announces a planned stop before it happens."""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import Began, History, Parted, Published

# How long an etcd that is well takes at most.
_ANSWERED_S = 0.05
# Sooner than a new agent can have asked for a stop itself.
_NEW_S = 0.3


def a_stop_is_said_before(history: History, policy: Policy) -> Iterator[Violation]:
    """S7: no leader ends its clients' sessions in peace before the proxies could know.

    Whom etcd does not answer cannot tell anybody, and is stopped all the same.  An agent that has
    only just begun does not know of a stop that the one before asked for, and a disk held up.
    """
    asked: dict[str, Violation] = {}
    began_s: dict[str, float] = {}
    for fact in history.facts:
        match fact:
            case Began():
                began_s[fact.node] = fact.at_s
            case Parted() if fact.at_s - began_s.get(fact.node, -1e9) < _NEW_S:
                continue
            case Parted(state=ClusterState(leader=leader), said=False) if leader == fact.node:
                broken = Violation(fact.at_s, "S7", f"{fact.node} was stopped and had not said so before")
                if fact.asked:
                    asked[fact.node] = broken
                else:
                    yield broken
            case Published() if fact.node in asked:
                broken = asked.pop(fact.node)
                if fact.took_s < _ANSWERED_S:
                    yield broken
            case _:
                pass
