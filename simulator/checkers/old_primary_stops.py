"""I3, I8: a replaced primary stops,
by its deadline or as soon as it can learn of the new leader."""

from collections.abc import Iterator

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import History, RanBeside

# An agent that runs and reads etcd has seen another leader by then, and its fence has ended
# PostgreSQL: what is asked of a fence may go unanswered for a second or two.
_HEARD_S = 3.0


def who_is_replaced_stops(history: History, policy: Policy) -> Iterator[Violation]:
    """I3, I8: no primary runs on beside another leader.

    After a takeover by the fast path, or by force, the old one still runs.  Where commits had to
    wait for a standby its permission ends within the ttl, whatever it hears.  One that was alone
    has no deadline, and ends when it hears.
    """
    told: set[tuple[str, int]] = set()
    for fact in history.of(RanBeside):
        broken = _broken(fact, policy)
        if broken is not None and (fact.node, fact.state.term) not in told:
            told.add((fact.node, fact.state.term))
            yield broken


def _broken(fact: RanBeside, policy: Policy) -> Violation | None:
    leader, pause = fact.state.leader, fact.state.pause
    if fact.bound and fact.for_s > policy.ttl_s:
        what = f"{fact.node} still runs as a primary {fact.for_s:.1f} s after {leader} took over"
        return Violation(fact.at_s, "I8", what)
    if fact.heard_s > _HEARD_S and (pause is None or fact.node in fact.state.passed_over):
        what = f"{fact.node} runs beside {leader}, and could have known for {fact.heard_s:.1f} s"
        return Violation(fact.at_s, "I3", what)
    return None
