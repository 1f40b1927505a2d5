"""I9: a single fault stops writes for a bounded time, however long the fault lasts."""

from collections.abc import Iterator
from itertools import pairwise

from flightmode.model.cluster.policy import Policy
from simulator.checkers.checker import Violation
from simulator.history import Acknowledged, History, Struck


def an_outage_is_bounded(history: History, policy: Policy) -> Iterator[Violation]:
    """I9: docs/guarantees.md says how long, for each kind of fault; a pause makes it no longer."""
    for struck in history.of(Struck):
        begin_s, end_s = struck.at_s, struck.until_s
        told = (each.at_s for each in history.of(Acknowledged) if begin_s <= each.at_s <= end_s)
        moments = (begin_s, *told, end_s)
        longest_s, since_s = max((late - early, early) for early, late in pairwise(moments))
        if longest_s > struck.within_s:
            what = f"nobody could write for {longest_s:.1f} s of: {struck.what}"
            yield Violation(since_s, "I9", what)
