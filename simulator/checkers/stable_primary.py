"""I9: while nothing is wrong the primary stays the same one."""

from collections.abc import Iterator

from flightmode.model.cluster.cluster_state import ClusterState
from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import BecamePrimary, Calm, History, PermissionEnded, StateChanged


def who_is_well_is_not_fenced(history: History, policy: Policy) -> Iterator[Violation]:
    """I9: no leader runs out of its permission while nothing keeps it from being renewed."""
    for fact in history.of(PermissionEnded):
        leads = fact.state is not None and fact.state.leader == fact.node
        well = fact.agent_well and fact.fence_well and fact.calm_s > policy.ttl_s
        if fact.why == "deadline" and fact.primary and leads and well:
            what = f"{fact.node} was fenced, and all had been well for {fact.calm_s:.1f} s"
            yield Violation(fact.at_s, "I9", what)


def nothing_happens_by_itself(history: History, policy: Policy) -> Iterator[Violation]:
    """I9: in a whole cluster that nobody touches term, mode and primary stay what they are."""
    until_s = 0.0
    for fact in history.facts:
        if isinstance(fact, Calm):
            until_s = fact.until_s
        elif fact.at_s < until_s:
            match fact:
                case StateChanged(old=old, new=new) if _meaning(old) != _meaning(new):
                    what = f"{fact.node} changed a calm cluster: {_meaning(old)} -> {_meaning(new)}"
                    yield Violation(fact.at_s, "I9", what)
                case BecamePrimary():
                    what = f"{fact.node} was started or promoted in a calm cluster"
                    yield Violation(fact.at_s, "I9", what)
                case _:
                    pass


def _meaning(state: ClusterState | None) -> tuple[object, ...] | None:
    """All but what is written again and again."""
    if state is None:
        return None
    return state.term, state.leader, str(state.mode), state.sync, state.handover
