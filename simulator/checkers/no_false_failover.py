"""S3.1: a failover before the ttl is never a false alarm, and every other one waits for the ttl."""

from collections.abc import Iterator

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import FORCED, Violation, changes_of_leader
from simulator.history import History, StateChanged

_LOST = " is lost: "
_SILENT = "has been silent"
# By this much the clock of who waits may be ahead (conditions.py).
_DRIFT = 0.03
# Clocks drift, and a silence is measured from what was heard to what is sent.
_MOST = 0.9


def two_have_missed_who_is_lost(history: History, policy: Policy) -> Iterator[Violation]:
    """S3.1: two machines have missed every sign of life of the old leader's, and etcd a renewal."""
    for fact, new in changes_of_leader(history):
        early = _LOST in new.reason and fact.missed_s is not None
        if early and (fact.missed_s or 0.0) < policy.suspect_after_s * _MOST:
            what = f"{fact.node} took over; the last sign of life was {fact.missed_s:.2f} s old"
            yield Violation(fact.at_s, "S3", what)


def the_ttl_is_waited_for(history: History, policy: Policy) -> Iterator[Violation]:
    """S3.1, I8: also who is forced takes over only when the state has not changed for a ttl."""
    renewed_s = 0.0
    for fact in history.of(StateChanged):
        old, new, silent_s = fact.old, fact.new, fact.at_s - renewed_s
        renewed_s = fact.at_s
        if old is None or new is None or old.leader == new.leader:
            continue
        waits = FORCED in new.reason or _SILENT in new.reason
        if waits and silent_s < old.ttl_s * (1 - _DRIFT):
            what = f"{new.leader} took over from {old.leader}, silent for {silent_s:.2f} s"
            yield Violation(fact.at_s, "I8", what)
